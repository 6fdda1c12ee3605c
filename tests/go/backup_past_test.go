package contract

// Backups of clusters with a past, and runners that are stopped, doubled or late.

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func (a *archive) awaitLog(text string) {
	a.t.Helper()
	eventually(a.t, func() error {
		if !strings.Contains(a.log.text(), text) {
			return errors.New("the log lacks: " + text)
		}
		return nil
	})
}

// A runner that is told to stop stores the last write, the leases, and that access control is on.
func TestBackupStoresAllWhenItStops(t *testing.T) {
	s, a := start(t, "--bcrypt-cost=4"), newArchive(t)
	config := s.clientConfig()
	config.Username, config.Password = "root", "secret"
	ended, err := s.client().Grant(t.Context(), 1000)
	must(t, err)
	a.run([]*server{s}, "--user=root:secret")
	enableUsers(t, s)
	a.awaitLog("access control was turned on")
	c, err := clientv3.New(config)
	must(t, err)
	defer c.Close()
	eventually(t, func() error {
		if a.metric("access_lag_seconds") > 0 || strings.Count(a.log.text(), "stored a base") < 2 {
			return errors.New("no base has the users")
		}
		return nil
	})
	keyless, err := c.Grant(t.Context(), 777)
	must(t, err)
	_, err = c.Revoke(t.Context(), ended.ID)
	must(t, err)
	_, err = c.Put(t.Context(), "last", "write")
	must(t, err)
	must(t, a.runner.Process.Signal(syscall.SIGTERM))
	if <-a.exited; !a.runner.ProcessState.Success() {
		t.Fatal("the runner has failed")
	}

	s.kill()
	restoreInPlace(t, a.restore(), s)
	s.launch()
	s.conn = dial(t, s.address)
	await(t, s, "Range", `key:"last"`, noUser)
	restored, err := clientv3.New(config)
	must(t, err)
	defer restored.Close()
	last, err := restored.Get(t.Context(), "last")
	must(t, err)
	leases, err := restored.Leases(t.Context())
	must(t, err)
	if len(last.Kvs) != 1 || len(leases.Leases) != 1 || leases.Leases[0].ID != keyless.ID {
		t.Errorf("the restored cluster has %v and the leases %v", last.Kvs, leases.Leases)
	}
}

func TestBackupOfALeaseIDThatIsUsedAgain(t *testing.T) {
	s, a := start(t), newArchive(t)
	a.run([]*server{s})
	for _, ttl := range []string{"600", "3600"} {
		s.call("LeaseRevoke", "ID:7")
		s.call("LeaseGrant", "ID:7 TTL:"+ttl)
		s.call("Put", `key:"leased" lease:7`)
		putAndAwait(a, s.client(), "k")
	}
	lease, err := restoredByUtl(t, a.restore()).client().TimeToLive(t.Context(), 7)
	must(t, err)
	if lease.GrantedTTL != 3600 {
		t.Errorf("the lease has a TTL of %d s", lease.GrantedTTL)
	}
}

func TestBackupHealsALostSegment(t *testing.T) {
	s, a := start(t), newArchive(t)
	a.run([]*server{s})
	lost := putAndAwait(a, s.client(), "lost")
	files, _ := filepath.Glob(filepath.Join(a.folder, "*", "*", fmt.Sprintf("%013d-%013d-*", lost, lost)))
	must(t, os.Remove(files[0]))
	s.call("Put", `key:"later"`)
	a.awaitLog("the archive is damaged")
	eventually(t, func() error { return a.command("restore", filepath.Join(t.TempDir(), "etcd.db")).Run() })
	if a.metric("last_gap_timestamp_seconds") == 0 {
		t.Error("no metric shows the loss")
	}
}

func TestBackupWarnsOfAnEmptiedCluster(t *testing.T) {
	s, a := start(t), newArchive(t)
	a.run([]*server{s})
	old := a.await(putAndAwait(a, s.client(), "data")).Spans[0].Timeline
	s.kill()
	must(t, os.RemoveAll(s.data()))
	s.run()
	eventually(t, func() error {
		said, err := a.command("restore", filepath.Join(t.TempDir(), "etcd.db")).CombinedOutput()
		if text := string(said); err != nil || !strings.Contains(text, "with 0 keys") || !strings.Contains(text, "--timeline="+old) {
			return fmt.Errorf("%v: %s", err, said)
		}
		return nil
	})
	for _, place := range []string{"s3:/backups/prod", "S3:backups", "gs://backups"} {
		a.refuses("s3://BUCKET/PREFIX", "run", "--archive="+place)
	}
}

// The backlog is long enough for several watchers, and so for rounds.
func TestBackupCatchesUpWithEtcd(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s, a := servingEtcds(t, folder, version, 1, "--unsafe-no-fsync")[0], newArchive(t)
		c := s.client()
		a.run([]*server{s})
		putAndAwait(a, c, "before")
		a.kill()
		for i := range 3_500 {
			_, err := c.Put(t.Context(), fmt.Sprint("k", i%1500), fmt.Sprint(i))
			must(t, err)
		}
		a.run([]*server{s})
		if status := a.await(putAndAwait(a, c, "after")); len(status.Spans) != 1 {
			t.Errorf("the archive is not of one piece: %+v", status)
		}
		want, _, err := stateOf(t.Context(), c, 0)
		must(t, err)
		holdsState(t, restoredByUtl(t, a.restore()), 0, want)
	})
}
