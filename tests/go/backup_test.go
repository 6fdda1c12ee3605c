package contract

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// archive is a place for backups, with the variables by which the commands find it.
type archive struct {
	t       *testing.T
	folder  string // where its objects lie
	env     []string
	metrics string
	runner  *exec.Cmd
	log     *logReader
	exited  chan struct{}
}

type archiveStatus struct {
	Spans []struct {
		Timeline string
		Last     int64 `json:"last_revision"`
		Verified string
	}
	Gaps []string
}

func newArchive(t *testing.T) *archive {
	if judge == "etcd" {
		notChecked(t, "etcd has no such command")
	}
	a := &archive{t: t, folder: t.TempDir(), metrics: freeAddress(t)}
	a.env = []string{"RINGBOLT_ARCHIVE=" + a.folder, "RINGBOLT_KEY_FILE=" + filepath.Join(t.TempDir(), "key")}
	succeed(t, a.command("keygen"))
	return a
}

// serveS3 puts the archive into a bucket of a real S3 server, and returns how to restart that.
func (a *archive) serveS3() (kill, run func()) {
	if _, err := exec.LookPath("minio"); err != nil {
		notChecked(a.t, "the S3 server is missing: ", err)
	}
	address, console, home := freeAddress(a.t), freeAddress(a.t), a.t.TempDir()
	must(a.t, os.Mkdir(filepath.Join(a.folder, "backups"), 0o700))
	a.env = append(a.env, "RINGBOLT_ARCHIVE=s3://backups/prod", "AWS_ENDPOINT_URL=http://"+address,
		"AWS_ACCESS_KEY_ID=backup", "AWS_SECRET_ACCESS_KEY=top-secret")
	var process *exec.Cmd
	run = func() {
		process = exec.Command("minio", "server", a.folder, "--quiet", "--address="+address, "--console-address="+console)
		// It does not look for updates.
		process.Env = []string{"HOME=" + home, "MINIO_UPDATE=off", "MINIO_BROWSER=off",
			"MINIO_ROOT_USER=backup", "MINIO_ROOT_PASSWORD=top-secret"}
		process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(a.t, process.Start())
		eventually(a.t, func() error { _, err := getText("http://" + address); return err })
	}
	kill = func() { _, _ = process.Process.Kill(), process.Wait() }
	a.t.Cleanup(kill)
	run()
	return kill, run
}

func getText(url string) (string, error) {
	response, err := http.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err
}

func (a *archive) command(words ...string) *exec.Cmd {
	command := exec.CommandContext(a.t.Context(), executable, append([]string{"backup"}, words...)...)
	command.Env, command.SysProcAttr = a.env, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// run starts the runner, and waits until the archive has a base.
func (a *archive) run(members []*server, flags ...string) {
	var endpoints []string
	for _, s := range members {
		endpoints = append(endpoints, s.address)
	}
	runner := a.command(append([]string{"run", "--endpoints=" + strings.Join(endpoints, ","),
		"--listen-metrics=" + a.metrics, "--scratch-dir=" + a.t.TempDir()}, flags...)...)
	stderr, err := runner.StderrPipe()
	must(a.t, err)
	must(a.t, runner.Start())
	log, exited := &logReader{ready: make(chan struct{})}, make(chan struct{})
	go func() { log.read(stderr); _ = runner.Wait(); close(exited) }()
	a.runner, a.log, a.exited = runner, log, exited
	a.t.Cleanup(func() {
		if <-exited; a.t.Failed() {
			a.t.Logf("backup run: %.4000s", log.text())
		}
	})
	a.await(1)
}

func (a *archive) kill() {
	must(a.t, a.runner.Process.Kill())
	<-a.exited
}

// await waits until a revision can be restored from the newest timeline.
func (a *archive) await(revision int64) (status archiveStatus) {
	a.t.Helper()
	eventually(a.t, func() error {
		said, err := a.command("status", "-w", "json").Output()
		if err != nil || json.Unmarshal(said, &status) != nil || status.Spans[len(status.Spans)-1].Last < revision {
			return fmt.Errorf("revision %d: %v: %s", revision, err, said)
		}
		return nil
	})
	return status
}

func (a *archive) metric(name string) (value float64) {
	text, err := getText("http://" + a.metrics + "/metrics")
	must(a.t, err)
	_, text, _ = strings.Cut(text, "\nringbolt_backup_"+name+" ")
	_, err = fmt.Sscan(text, &value)
	must(a.t, err)
	return value
}

func (a *archive) restore(flags ...string) string {
	a.t.Helper()
	path := filepath.Join(a.t.TempDir(), "etcd.db")
	succeed(a.t, a.command(append([]string{"restore", path}, flags...)...))
	return path
}

// refuses runs a command that has to fail with this text. A restore has to leave nothing.
func (a *archive) refuses(text string, words ...string) {
	a.t.Helper()
	folder := a.t.TempDir()
	if words[0] == "restore" {
		words = append(words, filepath.Join(folder, "etcd.db"))
	}
	said, err := a.command(words...).CombinedOutput()
	if left, _ := os.ReadDir(folder); err == nil || !bytes.Contains(said, []byte(text)) || len(left) > 0 {
		a.t.Errorf("%q should fail with %q: %v: %s; it has left %v", words, text, err, said, left)
	}
}

// stateOf has every field of every key at a revision; 0 is the newest.
func stateOf(ctx context.Context, c *clientv3.Client, revision int64) (string, int64, error) {
	all, err := c.Get(ctx, "", clientv3.WithFromKey(), clientv3.WithRev(revision))
	if err != nil {
		return "", 0, err
	}
	var text strings.Builder
	for _, kv := range all.Kvs {
		fmt.Fprintf(&text, "%q=%q %d %d %d %x\n", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
	}
	return text.String(), all.Header.Revision, nil
}

func holdsState(t *testing.T, s *server, revision int64, want string) {
	t.Helper()
	got, _, err := stateOf(s.context(), s.client(), revision)
	if err != nil || got != want {
		t.Errorf("%s at revision %d: %v:\n%.1000s\nand the cluster held\n%.1000s", s.path, revision, err, got, want)
	}
}

func restoreInPlace(t *testing.T, file string, s *server) {
	must(t, os.RemoveAll(s.data()))
	succeed(t, exec.Command(executable, "utl", "snapshot", "restore", file, "--data-dir", s.data(),
		"--name", s.name, "--initial-cluster", s.cluster, "--initial-advertise-peer-urls", "http://"+s.peer))
}

func putAndAwait(a *archive, c *clientv3.Client, key string) (revision int64) {
	eventually(a.t, func() error {
		put, err := c.Put(a.t.Context(), key, "1")
		if err == nil {
			revision = put.Header.Revision
		}
		return err
	})
	a.await(revision)
	return revision
}

// changeAndList writes until its context ends, and returns the states that it has seen. Faults fail any call.
func changeAndList(running context.Context, c *clientv3.Client) map[int64]string {
	states, key := map[int64]string{}, func() string { return fmt.Sprintf("k%02d", rand.IntN(100)) }
	for pause(running, 10*time.Millisecond) {
		ctx, cancel := context.WithTimeout(running, 2*time.Second)
		switch rand.IntN(10) {
		case 0:
			if lease, err := c.Grant(ctx, 2+rand.Int64N(20)); err == nil {
				_, _ = c.Put(ctx, key(), "leased", clientv3.WithLease(lease.ID))
			}
		case 1:
			_, _ = c.Txn(ctx).Then(clientv3.OpDelete(key()[:2], clientv3.WithPrefix()), clientv3.OpPut("z", key())).Commit()
		case 2:
			if state, revision, err := stateOf(ctx, c, 0); err == nil {
				states[revision] = state
			}
		default:
			_, _ = c.Put(ctx, key(), string(noise(rand.IntN(50))))
		}
		cancel()
	}
	return states
}

// TestBackup kills the leader, the runner and the S3 server under load, and restores random revisions.
func TestBackup(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, source := range []string{executable, filepath.Join(folder, "etcd")} {
			t.Run(map[bool]string{true: "ringbolt", false: "etcd"}[source == executable], func(t *testing.T) {
				members := newCluster(t, 3, "--max-txn-ops=1000")
				for _, s := range members {
					s.path = source
				}
				backUpUnderFaults(t, folder, runCluster(t, members))
			})
		}
	})
}

func backUpUnderFaults(t *testing.T, folder string, members []*server) {
	a, restores, doomed := newArchive(t), 20, 100_000
	if testing.Short() {
		restores, doomed = 2, 5_000
	}
	killS3, runS3 := a.serveS3()
	config := members[0].clientConfig()
	config.Endpoints = []string{members[0].address, members[1].address, members[2].address}
	c, err := clientv3.New(config)
	must(t, err)
	defer c.Close()
	a.run(members, "--base-every=6s")
	for first := 0; first < doomed; first += 1000 {
		var puts []clientv3.Op
		for i := range 1000 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("doomed/", first+i), ""))
		}
		eventually(t, func() error { _, err := c.Txn(t.Context()).Then(puts...).Commit(); return err })
	}
	eventually(t, func() error { _, err := c.Delete(t.Context(), "doomed/", clientv3.WithPrefix()); return err })

	var writer sync.WaitGroup
	var states map[int64]string
	ctx, stop := context.WithCancel(t.Context())
	writer.Go(func() { states = changeAndList(ctx, c) })
	for _, fault := range []func(){
		func() { s, _ := leader(t, members); s.kill(); time.Sleep(2 * time.Second); s.run() },
		func() { a.kill(); time.Sleep(time.Second); a.run(members, "--base-every=6s") },
		func() { killS3(); time.Sleep(3 * time.Second); runS3() },
	} {
		fault()
		// A compaction that is lost in an election does no harm.
		_, _ = c.Compact(t.Context(), putAndAwait(a, c, "z")-1)
	}
	stop()
	writer.Wait()
	if status := a.await(putAndAwait(a, c, "z")); len(status.Spans) != 1 || len(status.Gaps) != 0 {
		t.Errorf("the archive is not of one piece: %+v", status)
	}
	if failed := a.metric("failed_verifications_total"); failed != 0 {
		t.Errorf("%v verifications have failed", failed)
	}
	a.kill()
	succeed(t, a.command("verify", "--scratch-dir="+t.TempDir()))

	// A map has no order.
	for revision, state := range states {
		if restores--; restores < 0 {
			return
		}
		file := a.restore("--keep-revision", fmt.Sprint("--revision=", revision))
		etcd := newServer(t, filepath.Join(folder, "etcd"), "restored", nil)
		etcd.cluster = "restored=http://" + etcd.peer
		restoreWithEtcd(t, folder, file, etcd)
		etcd.run()
		for _, s := range []*server{etcd, restoredByUtl(t, file)} {
			holdsState(t, s, revision, state)
			s.kill()
		}
	}
	t.Errorf("only %d states were seen", len(states))
}

// TestBackupByTime restores with users, leases and a bump, and then damages the archive.
func TestBackupByTime(t *testing.T) {
	s, a := start(t, "--bcrypt-cost=4"), newArchive(t)
	enableUsers(t, s)
	asRoot := func(s *server) *clientv3.Client {
		config := s.clientConfig()
		config.Username, config.Password = "root", "secret"
		c, err := clientv3.New(config)
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	c := asRoot(s)
	a.refuses("permission denied", "run", "--endpoints="+s.address, "--user=half:secret")
	a.run([]*server{s}, "--user=root:secret")
	lease, err := c.Grant(t.Context(), 777)
	must(t, err)
	_, err = c.Put(t.Context(), "leased", "a secret value", clientv3.WithLease(lease.ID))
	must(t, err)
	putAndAwait(a, c, "before")
	want, _, err := stateOf(t.Context(), c, 0)
	must(t, err)
	time.Sleep(3 * time.Second)
	moment := "--time=" + time.Now().Format(time.RFC3339Nano)
	putAndAwait(a, c, "after")
	time.Sleep(2 * time.Second)
	last := putAndAwait(a, c, "last")
	a.kill()

	other := newServer(t, executable, "restored", nil)
	other.cluster = "restored=http://" + other.peer
	restoreInPlace(t, a.restore(moment), other)
	other.launch()
	t.Cleanup(other.kill)
	other.conn = dial(t, other.address)
	await(t, other, "Range", `key:"before"`, noUser)
	got, revision, err := stateOf(t.Context(), asRoot(other), 0)
	if err != nil || got != want || revision < last+1e9 {
		t.Errorf("%v: revision %d has\n%s\nand not\n%s", err, revision, got, want)
	}
	if ttl, err := asRoot(other).TimeToLive(t.Context(), lease.ID); err != nil || ttl.GrantedTTL != 777 {
		t.Errorf("the lease: %v: %v", err, ttl)
	}
	a.refuses("the nearest one is", "restore", "--ago=1h")
	a.refuses("the nearest one is", "restore", fmt.Sprint("--revision=", last+1))
	damage(t, a)
}

func damage(t *testing.T, a *archive) {
	bases, _ := filepath.Glob(filepath.Join(a.folder, "*", "bases", "*.base"))
	segments, _ := filepath.Glob(filepath.Join(a.folder, "*", "*", "*.segment"))
	// Those that have changes: the first revision is not above the last.
	segments = slices.DeleteFunc(segments, func(path string) bool {
		numbers := strings.Split(filepath.Base(path), "-")
		return numbers[0] > numbers[1]
	})
	foreign, err := os.ReadFile(segments[len(segments)-1])
	must(t, err)
	for _, path := range []string{bases[0], segments[len(segments)-2]} {
		whole, err := os.ReadFile(path)
		must(t, err)
		flipped := slices.Clone(whole)
		flipped[len(whole)-20] ^= 1
		for _, wrong := range [][]byte{flipped, whole[:len(whole)-1], foreign, nil} {
			must(t, os.WriteFile(path, wrong, 0o600))
			a.refuses(filepath.Base(path), "restore")
			a.refuses(filepath.Base(path), "verify")
		}
		must(t, os.WriteFile(path, whole, 0o600))
	}
	otherKey := "--key-file=" + filepath.Join(t.TempDir(), "key")
	succeed(t, a.command("keygen", otherKey))
	a.refuses(filepath.Base(bases[0]), "restore", otherKey)
	succeed(t, a.command("keygen"))
	a.restore()
	must(t, os.Remove(segments[len(segments)-2]))
	for _, command := range []string{"restore", "verify", "status"} {
		a.refuses("missing", command)
	}
}

// TestBackupGap has the cluster compact what the runner has not seen, and then lets old objects expire.
func TestBackupGap(t *testing.T) {
	s, a := start(t), newArchive(t)
	c := s.client()
	a.run([]*server{s})
	before := putAndAwait(a, c, "before")
	a.kill()
	for range 3 {
		s.call("Put", `key:"unseen"`)
	}
	_, err := c.Compact(t.Context(), before+3)
	must(t, err)
	a.refuses("--new-cluster", "run", "--endpoints="+startBinary(t, executable).address)
	a.run([]*server{s})
	status := a.await(putAndAwait(a, c, "after"))
	if len(status.Gaps) != 1 || a.metric("last_gap_timestamp_seconds") == 0 || !strings.Contains(a.log.text(), "has a gap") {
		t.Errorf("the gap is silent: %+v", status)
	}
	a.refuses("the nearest one is", "restore", fmt.Sprint("--revision=", before+1))
	a.restore(fmt.Sprint("--revision=", before))
	thaw := s.freeze()
	time.Sleep(3 * time.Second)
	if lag := a.metric("lag_seconds"); lag < 3 {
		t.Errorf("the server is stopped, and the lag is %v s", lag)
	}
	thaw()
	a.kill()

	stranger := filepath.Join(a.folder, status.Spans[0].Timeline, "notes.txt")
	must(t, os.WriteFile(stranger, nil, 0o600))
	a.run([]*server{s}, "--keep=2s", "--base-every=1s")
	eventually(t, func() error {
		if status := a.await(putAndAwait(a, c, "later")); len(status.Spans) != 1 || status.Spans[0].Verified == "" {
			return fmt.Errorf("nothing expires: %+v", status)
		}
		return nil
	})
	a.kill()
	_, err = os.Stat(stranger)
	must(t, err)
	want, _, err := stateOf(t.Context(), c, 0)
	must(t, err)
	holdsState(t, restoredByUtl(t, a.restore()), 0, want)
}

// TestBackupOfOtherHistories restores two states at the same revision, and then empties the archive.
func TestBackupOfOtherHistories(t *testing.T) {
	s, a := start(t), newArchive(t)
	c := s.client()
	a.run([]*server{s}, "--keep=forever")
	first, second := putAndAwait(a, c, "a"), putAndAwait(a, c, "b")
	files := []string{a.restore(fmt.Sprint("--revision=", first)), a.restore(fmt.Sprint("--revision=", second))}
	if said, err := a.command("restore", files[0]).CombinedOutput(); err == nil {
		t.Errorf("a restore has replaced a file: %s", said)
	}
	for i, file := range files {
		s.kill()
		restoreInPlace(t, file, s)
		s.run()
		eventually(t, func() error {
			if status := a.await(1); len(status.Spans) != i+2 {
				return fmt.Errorf("no new timeline: %+v", status)
			}
			return nil
		})
	}
	for range 2 {
		putAndAwait(a, c, "z")
		want, _, err := stateOf(t.Context(), c, 0)
		must(t, err)
		holdsState(t, restoredByUtl(t, a.restore()), 0, want)
		must(t, os.Rename(a.folder, filepath.Join(t.TempDir(), "gone")))
		must(t, os.Mkdir(a.folder, 0o700))
	}
	if !strings.Contains(a.log.text(), "has lost its last base") {
		t.Error("the gap is silent")
	}
}

// TestBackupSkipsAnotherCluster has a follower of another cluster among its endpoints.
func TestBackupSkipsAnotherCluster(t *testing.T) {
	_, followers := leader(t, runCluster(t, newCluster(t, 2)))
	s, a := startBinary(t, executable), newArchive(t)
	followers[0].call("Put", `key:"other"`)
	s.call("Put", `key:"own"`)
	a.run([]*server{s, followers[0]})
	holdsState(t, restoredByUtl(t, a.restore()), 0, "\"own\"=\"\" 2 2 1 0\n")
}

// TestBackupOfRelease restores an archive of format 1. Its files are never replaced.
func TestBackupOfRelease(t *testing.T) {
	t.Parallel()
	a := newArchive(t)
	a.env = []string{"RINGBOLT_ARCHIVE=../released/archive-1/objects", "RINGBOLT_KEY_FILE=../released/archive-1/key"}
	succeed(t, a.command("verify"))
	holdsState(t, restoredByUtl(t, a.restore("--revision=4")), 0, "\"a\"=\"2\" 2 4 2 0\n\"b\"=\"1\" 3 3 1 0\n")
	newest := restoredByUtl(t, a.restore())
	holdsState(t, newest, 0, "\"a\"=\"2\" 2 4 2 0\n\"c\"=\"leased\" 6 6 1 7\n")
	if ttl, err := newest.client().TimeToLive(t.Context(), 7); err != nil || ttl.GrantedTTL != 5000 {
		t.Errorf("the lease: %v: %v", err, ttl)
	}
}

// TestBackupOfFormat2 restores an archive of release 0.2.0. Its files are never replaced.
func TestBackupOfFormat2(t *testing.T) {
	t.Parallel()
	const lease = 0x2ec2a1937b33f44a
	// The state after so many puts of 30 pods, each at the next revision. Every third value is large.
	state := func(puts int, deletedPrefix string) string {
		lines := map[string]string{}
		for i := 1; i <= puts; i++ {
			key, digits := fmt.Sprint("/registry/pods/p", i*7%30), 9
			if i%3 == 0 {
				digits = 10000
			}
			if !strings.HasPrefix(key, deletedPrefix) {
				lines[key] = fmt.Sprintf("%q=\"%0*d\" %d %d %d 0\n", key, digits, i, 4+(i-1)%30, 3+i, 1+(i-1)/30)
			}
		}
		text := fmt.Sprintf("\"/first\"=\"v\" 2 2 1 0\n\"/leased\"=\"v\" 3 3 1 %x\n", lease)
		for _, key := range slices.Sorted(maps.Keys(lines)) {
			text += lines[key]
		}
		return text
	}
	a := newArchive(t)
	a.env = []string{"RINGBOLT_ARCHIVE=../released/archive-2/objects", "RINGBOLT_KEY_FILE=../released/archive-2/key"}
	succeed(t, a.command("verify"))
	holdsState(t, restoredByUtl(t, a.restore("--revision=40")), 0, state(37, "none"))
	newest := restoredByUtl(t, a.restore())
	holdsState(t, newest, 0, state(80, "/registry/pods/p1"))
	if ttl, err := newest.client().TimeToLive(t.Context(), lease); err != nil || ttl.GrantedTTL != 9000000 {
		t.Errorf("the lease: %v: %v", err, ttl)
	}
}

// TestBackupUndoesDeletion follows docs/backup.md after a wrong `kubectl delete`.
func TestBackupUndoesDeletion(t *testing.T) {
	needAPIServer(t)
	s, a := start(t), newArchive(t)
	api := startAPIServer(t, s)
	a.run([]*server{s})
	api.createNamespace("shop")
	for pod := range 100 {
		must(t, api.createPod("shop", fmt.Sprint("pod-", pod)))
	}
	const pods = "/api/v1/namespaces/shop/pods"
	uids := func() []string {
		var list string
		must(t, api.call("GET", pods, nil, &list))
		return regexp.MustCompile(`"uid":"[^"]+"`).FindAllString(list, -1)
	}
	want := uids()
	time.Sleep(2 * time.Second)
	moment := "--time=" + time.Now().Format(time.RFC3339Nano)
	must(t, api.call("DELETE", pods, nil, nil))
	if len(want) != 100 || len(uids()) != 0 {
		t.Fatalf("there were %d pods, and %d are left", len(want), len(uids()))
	}
	putAndAwait(a, s.client(), "last")

	// The API server keeps running: the bump makes it list again.
	s.kill()
	restoreInPlace(t, a.restore(moment), s)
	s.run()
	eventually(t, func() error { return api.call("GET", pods, nil, nil) })
	if got := uids(); !slices.Equal(got, want) {
		t.Errorf("the pods are %v, and were %v", got, want)
	}
	if status := a.await(putAndAwait(a, s.client(), "last")); len(status.Spans) != 2 {
		t.Errorf("a restore begins a timeline: %+v", status)
	}
}
