package contract

import (
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	registry   = "/registry/"
	podsPrefix = registry + "pods/"
	// markKey gets a unique value with each delete and each put outside the registry. So the watches
	// see every revision, and the ledger can tell which call has made it.
	markKey = registry + "mark"

	namespaces, podsEach = 8, 16
	eventTTL             = 5 * time.Second
	compactionPeriod     = 5 * time.Second
	// An absence of this many bytes is longer than a short log, in memory and on disk together.
	absenceBytes = 40 << 20
)

// workload is a paced imitation of Kubernetes' API servers. The ledger checks all its answers.
type workload struct {
	*fleet
	ledger *ledger
	pace   float64 // multiplies the rate of calls
	// Strict clients know all members and wait long. A failed call then fails the test.
	isStrict bool
	callers  []caller // one for each member

	stopClients             context.CancelFunc
	clients                 sync.WaitGroup
	writes, reads, failures atomic.Int64
	compactions             atomic.Int64
	compacted               atomic.Int64 // the highest revision that a client has asked to compact
	compacting, checking    sync.Mutex
}

// caller is one client with one call under way at a time.
type caller struct {
	*workload
	client *clientv3.Client
	member string
	limit  time.Duration // of a call
}

// startWorkload starts clients and a watch at each member.
func startWorkload(f *fleet, seed uint64, pace float64, isStrict bool) *workload {
	w := &workload{fleet: f, ledger: newLedger(len(f.machines)), pace: pace, isStrict: isStrict}
	var observers sync.WaitGroup
	var working context.Context
	working, w.stopClients = context.WithCancel(f.ctx)
	streams := uint64(0)
	repeat := func(period time.Duration, step func(*rand.Rand)) {
		streams++
		random := rand.New(rand.NewPCG(seed, streams))
		w.clients.Go(func() {
			for pause(working, time.Duration(float64(period)*(0.5+random.Float64()))) {
				step(random)
			}
		})
	}
	paced := func(period time.Duration) time.Duration { return time.Duration(float64(period) / pace) }
	for i, m := range f.machines {
		c := w.at(m)
		hasty := c // It notices soon that writes have resumed.
		if isStrict {
			c = caller{w, eagerClient(f.t, serversOf(f.machines)...), "any member", 30 * time.Second}
			hasty = c
		} else {
			hasty.limit = f.settings.election
		}
		w.callers = append(w.callers, c)
		observers.Go(func() { w.watch(i, m) })
		repeat(paced(150*time.Millisecond), c.changePod)
		repeat(paced(300*time.Millisecond), c.changePod)
		repeat(min(paced(150*time.Millisecond), 150*time.Millisecond), hasty.nodeRenewer(m.name))
		repeat(paced(300*time.Millisecond), c.eventRecorder())
		repeat(paced(time.Second), func(random *rand.Rand) {
			c.read(fmt.Sprintf("%sns%d/", podsPrefix, random.IntN(namespaces)))
		})
	}
	previous := int64(0)
	repeat(compactionPeriod, func(random *rand.Rand) {
		w.callers[random.IntN(len(w.callers))].compact(previous)
		_, previous = w.ledger.delivered()
	})
	observers.Go(func() {
		for pause(f.ctx, 3*time.Second) {
			w.checkWindow()
		}
	})
	f.t.Cleanup(func() {
		f.cancel()
		w.clients.Wait()
		observers.Wait()
	})
	return w
}

// at returns a client of one member. It waits long enough to get the server's own errors.
func (w *workload) at(m *machine) caller { return caller{w, m.direct, m.name, 15 * time.Second} }

func (w *workload) checkWindow() {
	w.checking.Lock()
	defer w.checking.Unlock()
	if err := w.ledger.check(w.now()); err != nil {
		w.fail("the clients' history is wrong: %v", err)
	}
}

// noise returns bytes that are unique and cannot be compressed.
func noise(size int) []byte {
	value := make([]byte, size)
	_, _ = cryptorand.Read(value) // It never fails.
	return value
}

func objectsOf(kvs []*mvccpb.KeyValue) (objects []object) {
	for _, kv := range kvs {
		objects = append(objects, object{string(kv.Key), kv.ModRevision, hashOf(kv.Value)})
	}
	return objects
}

// attempt sends one request and counts its failure.
func (c caller) attempt(name string, send func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.limit)
	defer cancel()
	err := send(ctx)
	// A lease may expire while a put for it waits.
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		if c.failures.Add(1); c.isStrict {
			c.fail("a request failed at %s: %s: %v", c.member, name, err)
		}
	}
	return err
}

// send executes a call and records it in the ledger.
func (c caller) send(call kubeCall, request clientv3.Op) (answer kubeAnswer) {
	call.member = c.member
	c.ledger.begin(&call, c.now())
	var got clientv3.OpResponse
	answer.failure = c.attempt(call.key, func(ctx context.Context) (err error) {
		got, err = c.client.Do(ctx, request)
		return err
	})
	if answer.failure == nil {
		read := (*pb.RangeResponse)(got.Get())
		answer.revision = read.GetHeader().GetRevision()
		if txn := got.Txn(); txn != nil {
			answer.wrote, answer.revision, read = txn.Succeeded, txn.Header.Revision, txn.Responses[0].GetResponseRange()
		}
		if answer.found = objectsOf(read.GetKvs()); answer.wrote {
			c.writes.Add(1)
		} else {
			c.reads.Add(1)
		}
	}
	c.ledger.end(&call, c.now(), answer)
	return answer
}

// read gets a key, or lists a prefix that ends with a slash.
func (c caller) read(key string) kubeAnswer {
	if strings.HasSuffix(key, "/") {
		return c.send(kubeCall{key: key}, clientv3.OpGet(key, clientv3.WithPrefix()))
	}
	return c.send(kubeCall{key: key}, clientv3.OpGet(key))
}

// guarded executes writes if the key has the expected revision, and otherwise reads the key.
func (c caller) guarded(key string, expected int64, writes ...clientv3.Op) kubeAnswer {
	var events []object
	for _, write := range writes {
		event := object{key: string(write.KeyBytes())}
		if write.IsPut() {
			event.hash = hashOf(write.ValueBytes())
		}
		if strings.HasPrefix(event.key, registry) {
			events = append(events, event)
		}
	}
	guard := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", expected)}
	return c.send(kubeCall{key: key, label: labelOf(events...), guarded: true, expected: expected},
		clientv3.OpTxn(guard, writes, []clientv3.Op{clientv3.OpGet(key)}))
}

func putNoise(key string, size int, options ...clientv3.OpOption) clientv3.Op {
	return clientv3.OpPut(key, string(noise(size)), options...)
}

// putUnwatched writes a key outside the registry.
func (c caller) putUnwatched(key string, value []byte) error {
	return c.guarded(registry+"absent", 0, clientv3.OpPut(key, string(value)), putNoise(markKey, 16)).failure
}

// keyRevision is the revision of the call's key after the call, or 0.
func (a kubeAnswer) keyRevision() int64 {
	if a.wrote {
		return a.revision
	} else if len(a.found) == 0 {
		return 0
	}
	return a.found[0].revision
}

// changePod reads a pod, then creates, updates or deletes it. All clients compete for the first pod.
func (c caller) changePod(random *rand.Rand) {
	pod := max(0, random.IntN(namespaces*podsEach*3/2)-namespaces*podsEach/2)
	key := fmt.Sprintf("%sns%d/pod%d", podsPrefix, pod%namespaces, pod)
	got := c.read(key)
	if got.failure != nil {
		return
	}
	if revision := got.keyRevision(); revision != 0 && random.IntN(5) == 0 {
		c.guarded(key, revision, clientv3.OpDelete(key), putNoise(markKey, 16))
	} else {
		c.guarded(key, revision, putNoise(key, 4<<10+random.IntN(8<<10)))
	}
}

// nodeRenewer updates the Lease objects of nodes, from the revisions that it remembers.
func (c caller) nodeRenewer(zone string) func(*rand.Rand) {
	var revisions [4]int64
	return func(random *rand.Rand) {
		node := random.IntN(len(revisions))
		key := fmt.Sprintf("%sleases/kube-node-lease/%s-%d", registry, zone, node)
		if got := c.guarded(key, revisions[node], putNoise(key, 500)); got.failure == nil {
			revisions[node] = got.keyRevision()
		}
	}
}

// eventRecorder creates events. Those of two seconds share a lease.
func (c caller) eventRecorder() func(*rand.Rand) {
	var lease clientv3.LeaseID
	var asked time.Duration
	return func(random *rand.Rand) {
		if now := c.now(); lease == 0 || now-asked > 2*time.Second {
			if c.attempt("grant", func(ctx context.Context) error {
				got, err := c.client.Grant(ctx, int64(eventTTL.Seconds()))
				if err == nil {
					lease, asked = got.ID, now
				}
				return err
			}) != nil {
				return
			}
		}
		key := fmt.Sprintf("%s%d/%x", leasedPrefix, asked+eventTTL, random.Uint64())
		c.guarded(key, 0, putNoise(key, 700, clientv3.WithLease(lease)))
	}
}

func (c caller) compact(revision int64) {
	c.compacting.Lock()
	defer c.compacting.Unlock()
	if revision <= c.compacted.Load() {
		return
	}
	c.compacted.Store(revision)
	if c.attempt("compact", func(ctx context.Context) error {
		_, err := c.client.Compact(ctx, revision)
		return err
	}) == nil {
		c.compactions.Add(1)
	}
}

// watch follows the registry at one member. It resumes where it was when the member ends the watch.
func (w *workload) watch(number int, m *machine) {
	for last := int64(1); pause(w.ctx, 100*time.Millisecond); {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(w.ctx))
		for answer := range m.direct.Watch(ctx, registry, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(last+1)) {
			if compacted := answer.CompactRevision; compacted != 0 {
				if compacted <= last+1 || compacted > w.compacted.Load() {
					w.fail("%s refuses a watch from revision %d as compacted at %d", m.name, last+1, compacted)
				}
				last = compacted
				w.ledger.skip(number, last)
			}
			for events := answer.Events; len(events) > 0; {
				last = events[0].Kv.ModRevision
				got := commit{seen: w.now()}
				for ; len(events) > 0 && events[0].Kv.ModRevision == last; events = events[1:] {
					event := object{key: string(events[0].Kv.Key)}
					if events[0].Type == clientv3.EventTypePut {
						event.revision, event.hash = last, hashOf(events[0].Kv.Value)
					}
					got.events = append(got.events, event)
				}
				if err := w.ledger.deliver(number, last, got); err != nil {
					w.fail("the watch at %s is wrong: %v", m.name, err)
				}
			}
		}
		cancel()
	}
}

// writeBallast lengthens the log by this many bytes. After a compaction, 16 MiB of them remain.
func (w *workload) writeBallast(at *machine, bytes int) {
	const piece, pieces = 256 << 10, 64
	for i := range bytes / piece {
		w.until("the cluster takes ballast", func(context.Context) error {
			return w.at(at).putUnwatched(fmt.Sprint("/ballast/", i%pieces), noise(piece))
		})
		w.sleep(10 * time.Millisecond)
	}
}

// awaitWatches waits until the watch at each member has delivered a new write. It returns the
// revision of that write.
func (w *workload) awaitWatches() (revision int64) {
	w.until("the cluster takes a write", func(context.Context) error {
		got := w.at(w.machines[0]).guarded(registry+"absent", 0, putNoise(markKey, 16))
		revision = got.revision
		return got.failure
	})
	w.until("all watches are up to date", func(context.Context) error {
		if slowest, fastest := w.ledger.delivered(); slowest < revision {
			return fmt.Errorf("they are between revisions %d and %d, the store is at %d", slowest, fastest, revision)
		}
		return nil
	})
	return revision
}

// compareHashes demands the same HashKV of all members, at a new revision.
func (w *workload) compareHashes() {
	w.compacting.Lock()
	defer w.compacting.Unlock()
	revision := w.awaitWatches()
	var hashes []uint32
	w.until("all members hash the same revisions", func(ctx context.Context) error {
		var compacted []int64
		hashes = nil
		for _, m := range w.machines {
			got, err := pb.NewMaintenanceClient(m.direct.ActiveConnection()).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
			if err != nil {
				return fmt.Errorf("%s: %w", m.name, err)
			}
			hashes, compacted = append(hashes, got.Hash), append(compacted, got.CompactRevision)
		}
		if slices.Min(compacted) != slices.Max(compacted) { // A failed compaction was executed late.
			return fmt.Errorf("they have compacted at %v", compacted)
		}
		return nil
	})
	if slices.Min(hashes) != slices.Max(hashes) {
		w.t.Fatalf("HashKV differs at revision %d: %v", revision, hashes)
	}
}

// finish stops the clients and waits for the leases to expire. Then it checks each member's whole
// registry and the rest of the history.
func (w *workload) finish() {
	w.stopClients()
	w.clients.Wait()
	w.until("all leases have expired", func(context.Context) error {
		got := w.at(w.machines[0]).read(leasedPrefix)
		if len(got.found) != 0 {
			return fmt.Errorf("%d events are left", len(got.found))
		}
		return got.failure
	})
	for _, m := range w.machines {
		w.until(m.name+" lists the registry", func(context.Context) error { return w.at(m).read(registry).failure })
	}
	w.compareHashes()
	w.checkWindow()
	w.sleep(0)
}

func (w *workload) summary() string {
	return fmt.Sprintf("%d writes, %d reads, %d failed calls, %d compactions, %d copies",
		w.writes.Load(), w.reads.Load(), w.failures.Load(), w.compactions.Load(), w.copies())
}
