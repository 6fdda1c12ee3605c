package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"ringbolt.dev/tests/kubernetes/judged"
)

const (
	// The API server compacts what is one interval old, and the alarm ends 30 s after that. So
	// three intervals are enough only if each is longer than 30 s.
	fullCompactEvery = 40 * time.Second
	fullQuotaBytes   = 64 << 20
	// The server is not told of this prefix.
	fullPrefix     = "/cluster-7"
	fullNodes      = 20
	fullRenewEvery = time.Second
	loopBytes      = 500_000
	// How long the loop goes on after its first refusal.
	loopPersists = 3 * time.Second
	noSpace      = "database space exceeded"
)

const encryptEverything = `apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: ["*.*"]
    providers:
      - aescbc: {keys: [{name: one, secret: %s}]}
`

// fullStore is a trial in which the history of one object fills the store.
type fullStore struct {
	run
	ctx      context.Context
	fail     context.CancelCauseFunc
	renewals atomic.Int64
}

// overfill checks that leases go on in a full store, that du names the cause, and that writes
// resume without an operator. It has the form of judge.
func overfill(ctx context.Context, binary, dir string) (violations int, err error) {
	f := &fullStore{run: run{started: time.Now()}}
	f.server, err = judged.New(dir, fmt.Sprint("--quota-backend-bytes=", fullQuotaBytes))
	if err != nil {
		return 0, err
	}
	if err := f.server.Start(); err != nil {
		return 0, err
	}
	defer f.server.Kill()
	encryption := filepath.Join(dir, "encryption.yaml")
	config := fmt.Appendf(nil, encryptEverything, base64.StdEncoding.EncodeToString(noise(32)))
	if err := os.WriteFile(encryption, config, 0o600); err != nil {
		return 0, err
	}
	f.apiserver, err = startAPIServer(ctx, binary, dir, f.server.Endpoint(), noServiceAccounts,
		"--etcd-compaction-interval="+fullCompactEvery.String(),
		"--etcd-prefix="+fullPrefix,
		"--encryption-provider-config="+encryption,
	)
	if err != nil {
		return 0, err
	}
	defer f.apiserver.kill()
	f.report("apiserver", "ready")

	f.ctx, f.fail = context.WithCancelCause(ctx)
	defer f.fail(nil)
	for node := range fullNodes {
		f.keepLease(corev1.NamespaceNodeLease, hollowName(node))
	}
	f.keepLease(metav1.NamespaceSystem, "kube-scheduler")
	for _, step := range []func() error{f.loop, f.askDu, f.awaitWrites} {
		if err := errors.Join(step(), context.Cause(f.ctx)); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

func noise(length int) []byte {
	bytes := make([]byte, length)
	rand.Read(bytes)
	return bytes
}

// keepLease creates a lease and renews it from then on. The first failure ends the trial.
func (f *fullStore) keepLease(namespace, name string) {
	leases := f.apiserver.client.CoordinationV1().Leases(namespace)
	lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: name}}
	lease.Spec.HolderIdentity, lease.Spec.LeaseDurationSeconds = &name, new(int32(40))
	lease, err := leases.Create(f.ctx, lease, metav1.CreateOptions{})
	go func() {
		for err == nil {
			pause(f.ctx, fullRenewEvery)
			lease.Spec.RenewTime = new(metav1.NowMicro())
			lease, err = leases.Update(f.ctx, lease, metav1.UpdateOptions{})
			f.renewals.Add(1)
		}
		f.fail(fmt.Errorf("the lease %s/%s: %w", namespace, name, err))
	}()
}

// loop updates one config map until the store has been full for a while.
func (f *fullStore) loop() error {
	maps := f.apiserver.client.CoreV1().ConfigMaps(metav1.NamespaceDefault)
	object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "loop"}}
	if _, err := maps.Create(f.ctx, object, metav1.CreateOptions{}); err != nil {
		return err
	}
	var fullSince time.Time
	for updates := 0; fullSince.IsZero() || time.Since(fullSince) < loopPersists; updates++ {
		object.BinaryData = map[string][]byte{"state": noise(loopBytes)}
		_, err := maps.Update(f.ctx, object, metav1.UpdateOptions{})
		switch {
		case err == nil && updates*loopBytes > 10*fullQuotaBytes:
			return errors.New("the store takes ten times its quota")
		case err == nil:
		case !strings.Contains(err.Error(), noSpace):
			return err
		case fullSince.IsZero():
			fullSince = time.Now()
			f.report("loop", "refused after %d updates: %v", updates, err)
		}
	}
	return nil
}

func (f *fullStore) askDu() error {
	binary, err := judged.Binary()
	if err != nil {
		return err
	}
	said, err := exec.CommandContext(f.ctx, binary, "ctl", "--endpoints="+f.server.Endpoint(),
		"du", fullPrefix+"/", "--limit=3").CombinedOutput()
	f.report("du", "\n%s", said)
	if !strings.Contains(string(said), "Most history: "+fullPrefix+"/configmaps/default/loop,") {
		return errors.Join(errors.New("du does not name the object's history"), err)
	}
	return err
}

// awaitWrites does nothing but try to create an object.
func (f *fullStore) awaitWrites() error {
	maps := f.apiserver.client.CoreV1().ConfigMaps(metav1.NamespaceDefault)
	object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: "afterwards"}}
	began, before := time.Now(), f.renewals.Load()
	for {
		_, err := maps.Create(f.ctx, object, metav1.CreateOptions{})
		took, renewals := time.Since(began), f.renewals.Load()-before
		switch {
		case err == nil && renewals < fullNodes:
			return fmt.Errorf("only %d leases were renewed while the store was full", renewals)
		case err == nil:
			f.report("recovery", "writes resume %.0f s after the loop, %.1f compaction intervals",
				took.Seconds(), took.Seconds()/fullCompactEvery.Seconds())
			f.report("leases", "%d renewals meanwhile, and none has failed", renewals)
			return nil
		case !strings.Contains(err.Error(), noSpace):
			return err
		case took > 3*fullCompactEvery:
			return fmt.Errorf("three compaction intervals after the loop: %w", err)
		}
		pause(f.ctx, time.Second)
	}
}
