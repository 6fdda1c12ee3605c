package contract

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var takeoverSeeds = flag.Uint64("move.seeds", 2, "etcds of each version that are killed under random requests")

// TestTakeOver kills three etcds under load, and swaps one after the other.
func TestTakeOver(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		etcd, metrics := filepath.Join(folder, "etcd"), "http://"+freeAddress(t)
		members := newCluster(t, 3)
		members[0].flags = []string{"--listen-metrics-urls=" + metrics}
		members[1].flags = []string{"--wal-dir=" + filepath.Join(t.TempDir(), "log")}
		for _, s := range members {
			s.path = etcd
		}
		runCluster(t, members)
		storeFounding(t, version, members...)
		swap := func(s *server, flags ...string) {
			s.path, s.flags = executable, append(s.flags, flags...)
			s.launch()
		}

		// One member alone changes nothing, and etcd can be put back.
		first := members[0]
		first.kill()
		refuses(t, executable, first, "--take-over")
		swap(first, "--take-over=majority")
		first.awaitLog("it runs etcd")
		fetch(t, metrics+"/livez", 200)
		fetch(t, metrics+"/readyz", 503)
		first.kill()
		first.path, first.flags = etcd, first.flags[:1]
		first.run()

		identities := identitiesOf(t, first)
		acknowledged := killUnderLoad(t, members)
		swap(members[0], "--take-over", "--shards=2")
		swap(members[1], "--take-over")
		members[1].awaitLog("waits-for\":\"member2")
		members[1].kill()
		swap(members[1], "--take-over=majority")
		for _, s := range members[:2] {
			s.ready()
		}
		holdsAll(t, members[0], acknowledged)
		swap(members[2], "--take-over")
		members[2].ready()
		if got := identitiesOf(t, members[2]); got != identities {
			t.Errorf("the members are\n%s\nand were\n%s", got, identities)
		}

		for _, s := range members {
			s.kill()
		}
		first.flags = nil
		refuses(t, etcd, first, "")
		for _, s := range runCluster(t, members) {
			holdsAll(t, s, acknowledged)
			if got, want := contents(t, s), contents(t, first); got != want {
				t.Errorf("%s holds\n%s\nand not\n%s", s.name, got, want)
			}
		}
	})
}

// TestTakeOverFinishesItsFence stops a takeover at the point of no return.
func TestTakeOverFinishesItsFence(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		s := startBinary(t, filepath.Join(folder, "etcd"))
		s.terminate(time.Minute)
		s.path, s.flags = executable, []string{"--take-over"}
		s.onLine = func(line string) {
			if strings.Contains(line, "fenced etcd") {
				_ = s.process.Process.Signal(syscall.SIGTERM)
			}
		}
		s.launch()
		s.awaitLog("took over from etcd")
	})
}

// TestTakeOverEqualsRestart kills an etcd under random requests. Ringbolt then has to hold what
// etcd holds after its own restart on a copy, or to refuse and change nothing.
func TestTakeOverEqualsRestart(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for seed := range *takeoverSeeds {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				t.Parallel()
				takeOverAfterKill(t, filepath.Join(folder, "etcd"), version, seed)
			})
		}
	})
}

func takeOverAfterKill(t *testing.T, etcd, version string, seed uint64) {
	random, hasUsers := rand.New(rand.NewPCG(seed, 0)), seed%2 == 1
	s := startBinary(t, etcd, "--bcrypt-cost=4", "--election-timeout=100", "--heartbeat-interval=20",
		fmt.Sprintf("--backend-batch-interval=%dms", 100+random.IntN(2000)))
	callers := []*server{s}
	if hasUsers {
		callers = enableUsers(t, s)
	}
	storeFounding(t, version, callers[0])
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	for i := range 6 {
		requests := randomRequests{rand.New(rand.NewPCG(seed, uint64(i+1))), seed%4 == 3, 0}
		caller := callers[i%len(callers)]
		clients.Go(func() {
			for ctx.Err() == nil {
				requests.send(caller)
			}
		})
	}
	time.Sleep(time.Duration(200+random.IntN(600)) * time.Millisecond)
	_ = s.process.Process.Kill()
	stop()
	s.kill()
	clients.Wait()

	kept := s.data() + ".kept"
	succeed(t, exec.Command("cp", "-a", "--sparse=always", s.data(), kept))
	held := func() string {
		s.conn = dial(t, s.address)
		if hasUsers {
			return contents(t, s.login("root", "secret"))
		}
		return contents(t, s)
	}
	s.launch()
	s.awaitLog("ready to serve client requests")
	want := held()
	s.kill()
	must(t, os.RemoveAll(s.data()))
	succeed(t, exec.Command("cp", "-a", "--sparse=always", kept, s.data()))

	s.path, s.flags = executable, []string{"--take-over", "--cores=1", fmt.Sprint("--shards=", 1+random.IntN(3))}
	s.launch()
	select {
	case <-s.exited:
		said := s.log.text()
		if seed%4 != 3 || !strings.Contains(said, "is a transaction that") {
			t.Fatalf("the takeover has failed: %s", said)
		}
		t.Log("refused")
		succeed(t, exec.Command("diff", "-rq", kept, s.data()))
	case <-s.log.ready:
		if got := held(); got != want {
			t.Errorf("Ringbolt holds\n%s\nand etcd\n%s", got, want)
		}
		_, rest, _ := strings.Cut(s.log.text(), `"store-index"`)
		indexes, _, _ := strings.Cut(rest, `,"took-ms"`)
		t.Log("translated from", indexes)
	}
}

// enableUsers returns root, and a user who may read and write the keys below k5.
func enableUsers(t *testing.T, s *server) []*server {
	ctx, c := t.Context(), s.client()
	for _, name := range []string{"root", "half"} {
		_, err := c.RoleAdd(ctx, name)
		must(t, err)
		_, err = c.UserAdd(ctx, name, "secret")
		must(t, err)
		_, err = c.UserGrantRole(ctx, name, name)
		must(t, err)
	}
	_, err := c.RoleGrantPermission(ctx, "half", "k", "k5", clientv3.PermissionType(authpb.Permission_READWRITE))
	must(t, err)
	_, err = c.AuthEnable(ctx)
	must(t, err)
	return []*server{s.login("root", "secret"), s.login("half", "secret")}
}

// randomRequests makes requests on few keys and leases. Many of them fail.
type randomRequests struct {
	*rand.Rand
	isOdd    bool // also transactions on which the releases of etcd disagree
	revision int64
}

func (r *randomRequests) key() []byte { return fmt.Appendf(nil, "k%02d", r.IntN(100)) }

func (r *randomRequests) put(key []byte, isPlain bool) *pb.PutRequest {
	put := &pb.PutRequest{Key: key, Value: fmt.Appendf(nil, "%0*d", 1<<r.IntN(14), r.Int())}
	switch kind := r.IntN(12); {
	case isPlain:
	case kind < 4:
		put.Lease = r.Int64N(8)
	case kind == 4:
		put.Value, put.IgnoreValue = nil, true
	case kind == 5:
		put.IgnoreLease, put.PrevKv = true, true
	}
	return put
}

// txn is a compare and put as Kubernetes makes it, or more than that.
func (r *randomRequests) txn() *pb.TxnRequest {
	key := r.key()
	compare := &pb.Compare{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_CompareResult(r.IntN(4)),
		TargetUnion: &pb.Compare_ModRevision{ModRevision: r.Int64N(r.revision + 1)}}
	put := func(key []byte) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r.put(key, !r.isOdd)}}
	}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}
	txn := &pb.TxnRequest{Compare: []*pb.Compare{compare}, Success: []*pb.RequestOp{put(key)}, Failure: []*pb.RequestOp{read}}
	if r.IntN(3) == 0 {
		txn.Success = append(txn.Success, put(r.key()))
	}
	if r.isOdd && r.IntN(8) == 0 {
		txn.Failure = append(txn.Failure, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r.txn()}})
	}
	return txn
}

// send makes one request. Its error is of no interest.
func (r *randomRequests) send(s *server) {
	ctx, kv, leases := s.context(), pb.NewKVClient(s.conn), pb.NewLeaseClient(s.conn)
	switch kind := r.IntN(1000); {
	case kind < 400:
		if put, err := kv.Put(ctx, r.put(r.key(), false)); err == nil {
			r.revision = put.Header.Revision
		}
	case kind < 800:
		_, _ = kv.Txn(ctx, r.txn())
	case kind < 880:
		_, _ = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: r.key()})
	case kind < 900:
		_, _ = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: r.key(), RangeEnd: r.key(), PrevKv: true})
	case kind < 960:
		_, _ = leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1 + r.Int64N(7), TTL: 1000 + r.Int64N(1000)})
	case kind < 975:
		_, _ = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: r.Int64N(8)})
	case kind < 980:
		_, _ = kv.Compact(ctx, &pb.CompactionRequest{Revision: r.revision + 20 - r.Int64N(100)})
	default:
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
		if kind < 982 {
			alarm.Action = pb.AlarmRequest_ACTIVATE
		}
		_, _ = pb.NewMaintenanceClient(s.conn).Alarm(ctx, alarm)
	}
}

// contents describes a store: its revision, the hash of its history, its keys, leases and alarms.
func contents(t *testing.T, s *server) string {
	t.Helper()
	var all *pb.RangeResponse
	eventually(t, func() (err error) {
		all, err = pb.NewKVClient(s.conn).Range(s.context(), &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")})
		return err
	})
	hash, err := pb.NewMaintenanceClient(s.conn).HashKV(s.context(), &pb.HashKVRequest{})
	must(t, err)
	alarms, err := pb.NewMaintenanceClient(s.conn).Alarm(s.context(), &pb.AlarmRequest{})
	must(t, err)
	text := fmt.Sprintln(all.Header.Revision, all.Count, hash.Hash, hash.CompactRevision, alarms.Alarms)
	for id := range int64(8) {
		lease, err := pb.NewLeaseClient(s.conn).LeaseTimeToLive(s.context(), &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		must(t, err)
		slices.SortFunc(lease.Keys, slices.Compare)
		text += fmt.Sprintf("lease %d of %d s: %s\n", id, lease.GrantedTTL, lease.Keys)
	}
	return text
}

// storeFounding waits until new etcds know their version. A physical compaction then writes their stores.
func storeFounding(t *testing.T, version string, members ...*server) {
	for _, s := range members {
		eventually(t, func() error {
			if _, said := fetch(t, "http://"+s.address+"/version", 200); !strings.Contains(string(said), `"etcdcluster":"`+version) {
				return fmt.Errorf("%s says %s", s.name, said)
			}
			return nil
		})
	}
	_, err := pb.NewKVClient(members[0].conn).Compact(members[0].context(), &pb.CompactionRequest{Revision: 1, Physical: true})
	must(t, err)
}

func identitiesOf(t *testing.T, s *server) string {
	list, err := s.client().MemberList(s.context())
	must(t, err)
	return fmt.Sprintln(list.Header.ClusterId, list.Members)
}

// killUnderLoad kills the members one after the other, and returns the revisions of acknowledged keys.
func killUnderLoad(t *testing.T, members []*server) *sync.Map {
	var acknowledged sync.Map
	var clients sync.WaitGroup
	var count atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	for i := range 9 {
		kv := pb.NewKVClient(members[i%len(members)].conn)
		clients.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprintf("k%d-%d", i, n)
				if put, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(key)}); err == nil {
					acknowledged.Store(key, put.Header.Revision)
					count.Add(1)
				}
			}
		})
	}
	eventually(t, func() error {
		if count.Load() < 500 {
			return fmt.Errorf("only %d writes", count.Load())
		}
		return nil
	})
	for _, s := range members {
		s.kill()
	}
	stop()
	clients.Wait()
	return &acknowledged
}

func holdsAll(t *testing.T, s *server, acknowledged *sync.Map) {
	t.Helper()
	contents(t, s)
	all, err := s.client().Get(s.context(), "k", clientv3.WithPrefix())
	must(t, err)
	found := map[any]any{}
	for _, kv := range all.Kvs {
		found[string(kv.Key)] = kv.ModRevision
	}
	for key, revision := range acknowledged.Range {
		if found[key] != revision {
			t.Fatalf("%s has %v at revision %v, and not at %v", s.name, key, found[key], revision)
		}
	}
}

// awaitLog waits until the server has logged a text.
func (s *server) awaitLog(text string) {
	s.t.Helper()
	eventually(s.t.(*testing.T), func() error {
		if !strings.Contains(s.log.text(), text) {
			return fmt.Errorf("%s has not logged %q", s.name, text)
		}
		return nil
	})
}
