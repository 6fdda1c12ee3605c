package contract

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRestore makes data directories of what a real etcd has kept, of a
// snapshot and of its own directory once it is stopped: a server that starts
// from them tells clients the same, and goes on.
func TestRestore(t *testing.T) {
	reference, err := filepath.Abs(envOr("ETCD_BIN", "bin/etcd"))
	must(t, err)
	if _, err := os.Stat(reference); err != nil || judge == "etcd" {
		notChecked(t, "this needs ringbolt to judge, and an etcd beside it: ", err)
	}
	t.Parallel()
	etcd := startBinary(t, reference, "--quota-backend-bytes=1073741824")
	c := etcd.client()
	compacted := fill(t, c)
	before := kept(t, c, compacted)
	file := filepath.Join(t.TempDir(), "snapshot")
	save(t, c, file)
	hash, err := pb.NewMaintenanceClient(c.ActiveConnection()).HashKV(context.Background(), &pb.HashKVRequest{})
	must(t, err)
	want := fmt.Sprintf("%d, %d, %d\n", hash.Hash, hash.HashRevision, hash.CompactRevision)
	if said, err := utl("hashkv", file); err != nil || said != want {
		t.Errorf("the snapshot's hash is %q, not %q: %v", said, want, err)
	}

	refused := func(why string, words ...string) {
		t.Helper()
		said, err := utl(words...)
		if err == nil || !strings.Contains(said, why) {
			t.Errorf("%q: %v: %s", words, err, said)
		}
	}
	data := filepath.Join(etcd.dir, "data")
	refused("an etcd runs on", "import", "--from-data-dir", data, "--data-dir", t.TempDir())
	// Killed, its store lacks what its log holds.
	_, err = c.Put(context.Background(), "later", "1")
	must(t, err)
	etcd.kill()
	refused("would be lost", "import", "--from-data-dir", data, "--data-dir", t.TempDir())
	etcd.run()
	etcd.terminate(20 * time.Second)

	for _, origin := range [][]string{
		{"snapshot", "restore", file, "--shards=1"},
		{"snapshot", "restore", file, "--shards=3"},
		{"import", "--from-data-dir", data},
	} {
		s := newServer(t, executable, "restored", nil)
		s.cluster = "restored=http://" + s.peer
		said, err := utl(append(origin, "--data-dir", filepath.Join(s.dir, "data"), "--name", s.name,
			"--initial-cluster", s.cluster, "--initial-advertise-peer-urls", "http://"+s.peer)...)
		if err != nil {
			t.Fatalf("%q: %v: %s", origin, err, said)
		}
		s.run()
		t.Cleanup(s.kill)
		c := s.client()
		if origin[0] == "import" {
			_, err := c.Delete(context.Background(), "later")
			must(t, err)
			one, err := c.Get(context.Background(), "k", clientv3.WithPrefix(), clientv3.WithCountOnly())
			must(t, err)
			if want := fmt.Sprint("count ", one.Count); !strings.HasPrefix(before[0], want) {
				t.Errorf("%q: %s, not %s", origin, want, before[0])
			}
			continue
		}
		after := kept(t, c, compacted)
		for i, want := range before {
			if i >= len(after) || after[i] != want {
				t.Fatalf("%q: %.300s\nwant %.300s", origin, after[min(i, len(after)-1)], want)
			}
		}
		put, err := c.Put(context.Background(), "new", "1")
		must(t, err)
		if want := fmt.Sprint("revision ", put.Header.Revision-1); !strings.HasSuffix(before[0], want) {
			t.Errorf("%q goes on with %d after %s", origin, put.Header.Revision, before[0])
		}
	}

	// Changed in one byte it is none.
	whole, err := os.ReadFile(file)
	must(t, err)
	whole[len(whole)/2] ^= 1
	must(t, os.WriteFile(file, whole, 0o600))
	refused("expected sha256", "snapshot", "restore", file, "--data-dir", t.TempDir())
}

func utl(words ...string) (string, error) {
	var said bytes.Buffer
	command := exec.Command(executable, append([]string{"utl"}, words...)...)
	command.Stdout, command.Stderr = &said, &said
	err := command.Run()
	return said.String(), err
}

// fill writes keys of many sizes, puts some on leases, deletes some, and gives
// the revision up to which it compacted.
func fill(t *testing.T, c *clientv3.Client) int64 {
	t.Helper()
	ctx, random := context.Background(), rand.New(rand.NewSource(7))
	for id := int64(1); id <= 9; id++ {
		_, err := pb.NewLeaseClient(c.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 5000 + id})
		must(t, err)
	}
	var compacted int64
	for turn := range 900 {
		size := random.Intn(800)
		if turn%90 == 0 {
			size = 200_000 + random.Intn(1_000_000)
		}
		value := make([]byte, size)
		_, _ = random.Read(value[size/2:])
		var options []clientv3.OpOption
		if turn%5 == 0 && turn < 650 {
			options = append(options, clientv3.WithLease(clientv3.LeaseID(1+random.Intn(9))))
		} else if turn%5 == 0 {
			options = append(options, clientv3.WithLease(clientv3.LeaseID(5+random.Intn(5))))
		}
		key := func() string { return fmt.Sprintf("k%03d", random.Intn(250)) }
		put, err := c.Put(ctx, key(), string(value), options...)
		must(t, err)
		switch {
		case turn == 500:
			compacted = put.Header.Revision - 100
			_, err = c.Compact(ctx, compacted, clientv3.WithCompactPhysical())
		case turn == 700:
			_, err = c.Revoke(ctx, 4)
		case turn%9 == 0:
			_, err = c.Delete(ctx, key())
		case turn%50 == 1:
			one := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("k-txn", "1")}, nil)
			two := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete("k-txn")}, nil)
			_, err = c.Txn(ctx).Then(one, two, clientv3.OpPut(key(), "")).Commit()
		}
		must(t, err)
	}
	return compacted
}

// kept gives all that clients can learn of a store, line by line.
func kept(t *testing.T, c *clientv3.Client, compacted int64) []string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	all, err := c.Get(ctx, "k", clientv3.WithPrefix())
	must(t, err)
	newest := all.Header.Revision
	lines := []string{fmt.Sprintf("count %d at revision %d", all.Count, newest)}
	for _, kv := range all.Kvs {
		lines = append(lines, kv.String())
	}
	kv := pb.NewMaintenanceClient(c.ActiveConnection())
	for revision := compacted; revision <= newest; revision += 7 {
		all, err := c.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithKeysOnly())
		must(t, err)
		for _, kv := range all.Kvs {
			kv.Lease = 0 // etcd leaves it out where the keys alone are asked for
		}
		lines = append(lines, fmt.Sprint(revision, all.Count, all.Kvs))
		// Of the compact revision itself etcd remembers the hash from before.
		hash, err := kv.HashKV(ctx, &pb.HashKVRequest{Revision: revision + 1})
		if revision < newest {
			must(t, err)
			lines = append(lines, fmt.Sprint("hash ", hash.Hash, hash.CompactRevision, hash.HashRevision))
		}
	}
	for id := clientv3.LeaseID(1); id <= 9; id++ {
		lease, err := c.TimeToLive(ctx, id, clientv3.WithAttachedKeys())
		must(t, err)
		slices.SortFunc(lease.Keys, bytes.Compare)
		lines = append(lines, fmt.Sprintf("lease %d of %d s: %q", id, lease.GrantedTTL, lease.Keys))
	}
	watching, stop := context.WithCancel(ctx)
	defer stop()
	for told := range c.Watch(watching, "k", clientv3.WithPrefix(), clientv3.WithRev(compacted), clientv3.WithPrevKV()) {
		must(t, told.Err())
		for _, event := range told.Events {
			lines = append(lines, fmt.Sprint(event.Type, event.Kv, event.PrevKv))
			if event.Kv.ModRevision == newest {
				return lines
			}
		}
	}
	t.Fatalf("the watch ended before revision %d: %.300s", newest, lines[len(lines)-1])
	return nil
}

// save writes a snapshot as etcdctl does.
func save(t *testing.T, c *clientv3.Client, path string) {
	t.Helper()
	stream, err := c.Snapshot(context.Background())
	must(t, err)
	file, err := os.Create(path)
	must(t, err)
	_, err = io.Copy(file, stream)
	must(t, err)
	must(t, file.Close())
}
