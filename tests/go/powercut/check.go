package main

import (
	"bufio"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const startTimeout = time.Minute

// withMember runs a check while a member serves from the folder.
func withMember(server []string, folder string, check func() error) error {
	command := exec.Command(server[0], slices.Concat(server[1:], []string{"--data-dir", folder})...)
	output, err := command.StderrPipe()
	if err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}
	kill := func() { _ = command.Process.Kill() }
	defer func() { kill(); _ = command.Wait() }()
	defer time.AfterFunc(startTimeout, kill).Stop()

	last := ""
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if last = lines.Text(); strings.Contains(last, "ready to serve client requests") {
			return check()
		}
	}
	return fmt.Errorf("the member does not start: %s", last)
}

// checkStore wants exactly the state of one revision, which is no older than any that was
// acknowledged. The member must also take a write, and be able to read its whole history.
func checkStore(all, acknowledged []answer) error {
	client, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := callContext()
	defer cancel()
	found, err := client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return err
	}

	revision, compacted := found.Header.Revision, int64(0)
	for _, a := range acknowledged {
		if a.revision > revision {
			return fmt.Errorf("an acknowledged write is lost: the store ends at revision %d, before %q", revision, a)
		}
		if a.kind == compact {
			compacted = a.revision
		}
	}
	wanted := stateAt(all, revision)
	if len(found.Kvs) != len(wanted) {
		return fmt.Errorf("revision %d has %d keys instead of %d", revision, len(found.Kvs), len(wanted))
	}
	for _, stored := range found.Kvs {
		if a := wanted[string(stored.Key)]; stored.ModRevision != a.revision || string(stored.Value) != a.value() {
			return fmt.Errorf("at revision %d, %s does not hold the write %q", revision, stored.Key, a)
		}
	}
	if compacted > 0 {
		if _, err := client.Get(ctx, "any", clientv3.WithRev(compacted-1)); !errors.Is(err, rpctypes.ErrCompacted) {
			return fmt.Errorf("the acknowledged compaction at revision %d is lost: %v", compacted, err)
		}
	}
	if _, err := client.HashKV(ctx, endpoint, 0); err != nil {
		return fmt.Errorf("reading the history: %w", err)
	}
	_, err = client.Put(ctx, "after", "the power cut")
	return err
}
