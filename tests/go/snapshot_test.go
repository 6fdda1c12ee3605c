package contract

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"
)

// save takes a snapshot as etcdctl does, which checks its digest.
func (s *server) save() string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	path := filepath.Join(s.t.TempDir(), "saved.db")
	version, err := snapshot.NewV3(zap.NewNop()).Save(ctx, s.clientConfig(), path)
	must(s.t, err)
	if version != clusterVersion {
		s.t.Errorf("the snapshot is of version %q", version)
	}
	return path
}

// restored starts a real etcd from a snapshot, by way of etcdutl's own code.
func restored(t *testing.T, path string) *server {
	t.Helper()
	reference, err := filepath.Abs(envOr("ETCD_BIN", "bin/etcd"))
	must(t, err)
	if _, err := os.Stat(reference); err != nil {
		notChecked(t, "there is no etcd to start from the snapshot: ", err)
	}
	s := newServer(t, reference, "restored", nil)
	s.cluster = "restored=http://" + s.peer
	must(t, snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: path, Name: s.name, OutputDataDir: filepath.Join(s.dir, "data"),
		PeerURLs: []string{"http://" + s.peer}, InitialCluster: s.cluster, InitialClusterToken: "etcd-cluster",
	}))
	s.run()
	t.Cleanup(s.kill)
	return s
}

// restoredByUtl starts a Ringbolt from a snapshot, by way of its own commands.
func restoredByUtl(t *testing.T, path string) *server {
	t.Helper()
	s := newServer(t, executable, "restored", nil)
	s.cluster = "restored=http://" + s.peer
	said, err := utl("snapshot", "restore", path, "--data-dir", filepath.Join(s.dir, "data"), "--name", s.name,
		"--initial-cluster", s.cluster, "--initial-advertise-peer-urls", "http://"+s.peer)
	if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	s.run()
	t.Cleanup(s.kill)
	return s
}

// TestSnapshotRestored: what a real etcd, and a Ringbolt, find in a snapshot is what there was,
// after random histories with compactions, deletions and leases.
func TestSnapshotRestored(t *testing.T) {
	for _, test := range []struct {
		seed  uint64
		steps int
		flags []string // of Ringbolt alone
	}{
		{1, 0, nil},
		{2, 30, nil},
		{3, 1000, []string{"--shards=2"}},
		{4, 1000, []string{"--checkpoint-records=50"}},
		{5, 1000, []string{"--checkpoint-records=300", "--shards=3"}},
	} {
		t.Run(fmt.Sprintf("SEED=%d", test.seed), func(t *testing.T) {
			if judge != "ringbolt" {
				test.flags = nil
			}
			s := start(t, test.flags...)
			s.settle()
			g := &generator{Rand: rand.New(rand.NewPCG(test.seed, 0)), revision: 1}
			for range test.steps {
				call, req := g.next()
				answer := s.call(call, req)
				if match := headerRevision.FindStringSubmatch(answer); match != nil {
					_, err := fmt.Sscan(match[1], &g.revision)
					must(t, err)
				}
				if call == "Compact" && strings.HasPrefix(answer, "@") {
					_, err := fmt.Sscan(revisionField.FindStringSubmatch(req)[1], &g.compacted)
					must(t, err)
				}
			}
			path := s.save()
			status, err := snapshot.NewV3(zap.NewNop()).Status(path)
			must(t, err)
			all, err := s.client().Get(s.context(), "", clientv3.WithFromKey(), clientv3.WithCountOnly())
			must(t, err)
			if all.Count != int64(status.TotalKey) {
				t.Errorf("the file has %d keys, the store %d", status.TotalKey, all.Count)
			}
			if want := map[bool]string{true: clusterVersion, false: "3.6.0"}[judge == "etcd"]; status.Version != want {
				t.Errorf("the file is of version %q", status.Version)
			}
			if judge == "ringbolt" {
				compareStores(t, s, restoredByUtl(t, path), g)
			}
			compareStores(t, s, restored(t, path), g)
		})
	}
}

func compareStores(t *testing.T, s, other *server, g *generator) {
	t.Helper()
	questions := []step{
		{call: "HashKV"}, {call: "LeaseLeases"}, {call: "Alarm"},
		{call: "Range", req: `key:"\000" range_end:"\000"`},
	}
	for id := 7; id < 10; id++ {
		questions = append(questions, step{call: "LeaseTimeToLive", req: fmt.Sprintf("ID:%d keys:true", id)})
	}
	for revision := max(g.compacted+1, g.revision-40); revision <= g.revision; revision++ {
		questions = append(questions,
			step{call: "HashKV", req: fmt.Sprintf("revision:%d", revision)},
			step{call: "Range", req: fmt.Sprintf(`key:"\000" range_end:"\000" revision:%d`, revision)})
	}
	for _, q := range questions {
		want, got := essence(q.req, s.call(q.call, q.req)), essence(q.req, other.call(q.call, q.req))
		if q.call == "LeaseLeases" { // Listed by what is left of them, which begins again.
			want, got = sortedFields(want), sortedFields(got)
		}
		if got != want {
			t.Errorf("%s %s\n  restored %s\n     saved %s", q.call, q.req, got, want)
		}
	}
}

func sortedFields(text string) string {
	fields := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" [];", r) })
	slices.Sort(fields)
	return strings.Join(fields, " ")
}

// TestSnapshotUnderWrites: a snapshot is of one revision, whatever is written and compacted
// meanwhile.
func TestSnapshotUnderWrites(t *testing.T) {
	var flags []string
	if judge == "ringbolt" {
		flags = []string{"--checkpoint-records=2000", "--shards=2"}
	}
	s := start(t, flags...)
	s.settle()
	c := s.client()
	ctx, cancel := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	// Both keys of a pair are written at one revision with one value.
	for writer := range 8 {
		writers.Go(func() {
			kv := pb.NewKVClient(s.conn)
			for n := 0; ctx.Err() == nil; n++ {
				value := fmt.Appendf(nil, "%d-%s", n, strings.Repeat("x", n%3000))
				put := func(side string) *pb.RequestOp {
					key := fmt.Appendf(nil, "%s/%d/%d", side, writer, n%200)
					request := &pb.PutRequest{Key: key, Value: value}
					return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
				}
				request := &pb.TxnRequest{Success: []*pb.RequestOp{put("left"), put("right")}}
				if _, err := kv.Txn(ctx, request); err != nil && ctx.Err() == nil {
					t.Error(err)
					return
				}
			}
		})
	}
	var paths []string
	for range 3 {
		time.Sleep(300 * time.Millisecond)
		paths = append(paths, s.save())
		now, err := c.Get(s.context(), "x")
		must(t, err)
		_, err = c.Compact(s.context(), now.Header.Revision-1)
		must(t, err)
	}
	cancel()
	writers.Wait()
	for _, path := range paths {
		status, err := snapshot.NewV3(zap.NewNop()).Status(path)
		must(t, err)
		other := restored(t, path)
		answer, err := pb.NewKVClient(other.conn).Range(other.context(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		must(t, err)
		if answer.Header.Revision != status.Revision || len(answer.Kvs) != status.TotalKey || len(answer.Kvs) < 16 {
			t.Errorf("%d keys at %d, the file says %+v", len(answer.Kvs), answer.Header.Revision, status)
		}
		half := len(answer.Kvs) / 2
		for i, left := range answer.Kvs[:half] {
			right := answer.Kvs[half+i]
			if left.ModRevision != right.ModRevision || string(left.Value) != string(right.Value) {
				t.Fatalf("%s is of revision %d, %s of %d", left.Key, left.ModRevision, right.Key, right.ModRevision)
			}
		}
	}
}

// TestSnapshotsBusy: two at a time, and one that its client has abandoned makes room.
func TestSnapshotsBusy(t *testing.T) {
	if judge != "ringbolt" {
		notChecked(t, "etcd takes as many as are asked for")
	}
	s := start(t)
	kv, maintenance := pb.NewKVClient(s.conn), pb.NewMaintenanceClient(s.conn)
	// More than a client takes unread.
	for n := range 40 {
		_, err := kv.Put(s.context(), &pb.PutRequest{Key: fmt.Append(nil, n), Value: make([]byte, 200_000)})
		must(t, err)
	}
	open := func() (context.CancelFunc, error) {
		ctx, cancel := context.WithCancel(s.context())
		stream, err := maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
		must(t, err)
		_, err = stream.Recv()
		return cancel, err
	}
	cancel, err := open()
	must(t, err)
	_, err = open()
	must(t, err)
	const busy = "ResourceExhausted: ringbolt: too many snapshots are under way; try again when one has ended, or raise --max-concurrent-snapshots"
	if _, err = open(); problem(err) != busy {
		t.Fatalf("the third snapshot: %v", err)
	}
	cancel()
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		if _, err = open(); err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("one was given up 10 s ago: %v", err)
		}
	}
}
