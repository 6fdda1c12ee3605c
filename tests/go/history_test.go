package contract

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// TestMembersHistory records what clients see while members fail, and gives it to checkHistory.
// HISTORIES is the number of histories. SEED is the seed of the first.
func TestMembersHistory(t *testing.T) {
	t.Parallel()
	first, err := strconv.ParseUint(envOr("SEED", "1"), 10, 64)
	must(t, err)
	count, err := strconv.ParseUint(envOr("HISTORIES", "1"), 10, 64)
	must(t, err)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runHistory(t, seed) })
	}
}

// history is one cluster with its clients.
type history struct {
	t       *testing.T
	members []*server
	wires   *wires
	random  *rand.Rand // of the faults
	began   time.Time

	mutex      sync.Mutex
	operations []operation
}

// faults all occur in each history. The seed decides their order, their length and the follower.
var faults = []struct {
	name     string
	atLeader bool
	inflict  func(h *history, victim *server, others []*server)
}{
	{"kill the leader", true, (*history).kill},
	{"kill a follower", false, (*history).kill},
	{"kill all", true, (*history).killAll},
	{"freeze the leader", true, (*history).freezeLong},
	{"freeze a follower", false, (*history).freeze},
	{"isolate the leader", true, (*history).isolate},
	{"isolate a follower", false, (*history).isolate},
	{"slow the leader", true, (*history).slow},
	{"slow a follower", false, (*history).slow},
}

// lastKey is written after all operations. It ends the watches.
const lastKey = "last"

func runHistory(t *testing.T, seed uint64) {
	members := newCluster(t, 3)
	h := &history{t: t, members: members, wires: newWires(t, members), random: rand.New(rand.NewPCG(seed, 0)), began: time.Now()}
	h.wires.run(members...)

	var clients, watchers sync.WaitGroup
	watching, stopWatching := context.WithCancel(t.Context())
	working, stopWorking := context.WithCancel(watching)
	defer watchers.Wait()
	defer clients.Wait()
	defer stopWatching()
	watches := make([][]written, len(members))
	for i, s := range members {
		c := eagerClient(t, s)
		watchers.Go(func() { watches[i] = h.watch(watching, c, s.name) })
		// Hasty clients keep asking a member that is cut off. Patient ones get the server's own errors.
		for j, limit := range []time.Duration{300 * time.Millisecond, time.Second, 10 * time.Second} {
			random := rand.New(rand.NewPCG(seed, uint64(1+3*i+j)))
			clients.Go(func() { h.work(working, c, s.name, limit, random) })
		}
	}

	h.progress(members)
	for _, i := range h.random.Perm(len(faults)) {
		victim, others := leader(t, members)
		if j := h.random.IntN(2); !faults[i].atLeader {
			victim, others[j] = others[j], victim
		}
		t.Logf("%4.1f s: %s (%s)", time.Since(h.began).Seconds(), faults[i].name, victim.name)
		faults[i].inflict(h, victim, others)
		h.progress(members)
	}
	stopWorking()
	clients.Wait()
	await(t, members[0], "Put", fmt.Sprintf("key:%q", lastKey), "@*")
	defer time.AfterFunc(45*time.Second, stopWatching).Stop()
	watchers.Wait()

	outcomes := map[string]int{}
	for _, op := range h.operations {
		if op.failure != nil {
			outcomes["failed"]++
		} else {
			outcomes[fmt.Sprintf("compares=%t,wrote=%t", op.compares, op.wrote)]++
		}
	}
	t.Logf("%d events; operations: %v", len(watches[0]), outcomes)
	must(t, checkHistory(h.operations, watches...))
	hashes := map[uint32][]string{}
	for _, s := range members {
		got, err := pb.NewMaintenanceClient(s.conn).HashKV(s.context(), &pb.HashKVRequest{Revision: int64(len(watches[0]) + 1)})
		must(t, err)
		hashes[got.Hash] = append(hashes[got.Hash], s.name)
	}
	if len(hashes) != 1 {
		t.Errorf("hashes differ: %v", hashes)
	}
}

// eagerClient is an official client of these members that soon notices a restart.
func eagerClient(t *testing.T, members ...*server) *clientv3.Client {
	config := members[0].clientConfig()
	for _, s := range members[1:] {
		config.Endpoints = append(config.Endpoints, s.address)
	}
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: 100 * time.Millisecond},
		MinConnectTimeout: 20 * time.Second,
	})}
	c, err := clientv3.New(config)
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// watch gives all events before that of lastKey.
func (h *history) watch(ctx context.Context, c *clientv3.Client, member string) (events []written) {
	var err error
	for answer := range c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		err = answer.Err()
		for _, event := range answer.Events {
			if string(event.Kv.Key) == lastKey {
				return events
			}
			events = append(events, written{event.Kv.ModRevision, int(event.Kv.Key[0] - 'a'), string(event.Kv.Value)})
		}
	}
	h.t.Errorf("the watch at %s ended after %d events: %v", member, len(events), err)
	return events
}

// work is one client. It has one operation under way at a time.
func (h *history) work(ctx context.Context, c *clientv3.Client, member string, limit time.Duration, random *rand.Rand) {
	var known [registers]string
	key := 0
	for n := 0; ctx.Err() == nil; n++ {
		op := operation{member: member}
		kind := random.IntN(4)
		if kind == 0 { // The key stays, so that the compare has a chance.
			op.compares, op.expected = true, known[key]
		} else {
			key = random.IntN(registers)
		}
		if kind <= 1 {
			op.value = fmt.Sprintf("%s/%v/%d", member, limit, n)
		}
		op.key, op.begin = key, time.Since(h.began)
		limited, cancel := context.WithTimeout(ctx, limit)
		op.failure = op.send(limited, c)
		cancel()
		op.end = time.Since(h.began)
		if known[key] = op.found; op.wrote {
			known[key] = op.value
		}
		h.mutex.Lock()
		h.operations = append(h.operations, op)
		h.mutex.Unlock()
		time.Sleep(time.Duration(random.IntN(25)) * time.Millisecond)
	}
}

// send executes the operation and notes the answer in it.
func (op *operation) send(ctx context.Context, c *clientv3.Client) error {
	key := string(rune('a' + op.key))
	get, put := clientv3.OpGet(key), clientv3.OpPut(key, op.value, clientv3.WithPrevKV())
	request := get
	if op.compares {
		compare := clientv3.Compare(clientv3.Value(key), "=", op.expected)
		if op.expected == "" {
			compare = clientv3.Compare(clientv3.Version(key), "=", 0)
		}
		request = clientv3.OpTxn([]clientv3.Cmp{compare}, []clientv3.Op{put}, []clientv3.Op{get})
	} else if op.value != "" {
		request = put
	}
	answer, err := c.Do(ctx, request)
	if err != nil {
		return err
	}
	read, wrote := (*pb.RangeResponse)(answer.Get()), (*pb.PutResponse)(answer.Put())
	op.wrote, op.revision = wrote != nil, max(read.GetHeader().GetRevision(), wrote.GetHeader().GetRevision())
	if txn := answer.Txn(); txn != nil {
		read, wrote = txn.Responses[0].GetResponseRange(), txn.Responses[0].GetResponsePut()
		op.wrote, op.revision = txn.Succeeded, txn.Header.Revision
	}
	op.found = string(wrote.GetPrevKv().GetValue())
	for _, kv := range read.GetKvs() {
		op.found = string(kv.Value)
	}
	return nil
}

// answered gives the operations that began after a time and that the member has answered.
func (h *history) answered(s *server, since time.Duration) (found []operation) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	for _, op := range h.operations {
		if op.member == s.name && op.begin > since && op.failure == nil {
			found = append(found, op)
		}
	}
	return found
}

// progress waits until each of these members has acknowledged a new write.
func (h *history) progress(members []*server) {
	h.t.Helper()
	now := time.Since(h.began)
	for _, s := range members {
		eventually(h.t, func() error {
			if !slices.ContainsFunc(h.answered(s, now), func(op operation) bool { return op.wrote }) {
				return fmt.Errorf("%s acknowledges no write", s.name)
			}
			return nil
		})
	}
}

// linger lets a fault last. Some last longer than an election timeout.
func (h *history) linger() { time.Sleep(time.Duration(300+h.random.IntN(2000)) * time.Millisecond) }

func (h *history) kill(victim *server, _ []*server) {
	victim.kill()
	h.linger()
	h.wires.run(victim)
}

func (h *history) killAll(*server, []*server) {
	for _, s := range h.members {
		must(h.t, s.process.Process.Kill())
	}
	for _, s := range h.members {
		s.kill()
	}
	h.wires.run(h.members...)
}

func (h *history) freeze(victim *server, _ []*server) {
	defer victim.freeze()()
	h.linger()
}

func (h *history) freezeLong(victim *server, others []*server) {
	defer victim.freeze()()
	time.Sleep(5 * time.Second)
	h.progress(others)
}

func (h *history) isolate(victim *server, others []*server) {
	h.wires.isolate(victim)
	since := time.Since(h.began)
	h.progress(others)
	h.linger()
	if got := h.answered(victim, since); len(got) != 0 {
		h.t.Errorf("an isolated member answered: %+v", got[0])
	}
	h.wires.heal(h.random.IntN(2) == 0)
}

func (h *history) slow(victim *server, _ []*server) {
	h.wires.slow(victim, time.Duration(20+h.random.IntN(300))*time.Millisecond)
	h.linger()
	h.wires.heal(false)
}
