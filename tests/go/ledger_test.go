package contract

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// ledger checks a history of any length in windows. The watches say what each revision has changed.
// The ledger compares the answers with that, and lets checkHistory judge their order. Then it drops
// the part of the history that no later answer can depend on.
type ledger struct {
	mutex   sync.Mutex
	base    int64             // the revision before the window
	objects map[string]object // at base
	commits []commit          // after base
	calls   []*kubeCall
	watches []int64          // the last revision that each watch has delivered
	labels  map[int64]string // of the revisions that some watch has yet to deliver
}

// object is a key with a hash of its value. In a commit, the revision of a deleted key is 0.
type object struct {
	key      string
	revision int64
	hash     uint64
}

// commit holds the events of one revision.
type commit struct {
	events []object
	seen   time.Duration
}

// kubeCall is a read, a write, or a guarded write that reads its key if the guard fails.
type kubeCall struct {
	member   string
	key      string // to read or to guard; a prefix if it ends with a slash
	label    string // of the events that the write causes, unique; empty for a read
	guarded  bool
	expected int64 // the revision of the key that the guard demands

	begin, end time.Duration
	floor      int64 // the newest revision that a watch had delivered when the call began
	kubeAnswer
}

type kubeAnswer struct {
	failure  error
	wrote    bool
	revision int64
	found    []object
}

const (
	// leasedPrefix is followed by the earliest time at which the key may expire, in nanoseconds.
	leasedPrefix = "/registry/events/"
	// lateMax is the time for which a failed write may still be executed.
	lateMax = 10 * time.Minute
)

var (
	errUnanswered = errors.New("no answer yet")
	valueSeed     = maphash.MakeSeed()
)

func hashOf(value []byte) uint64 { return maphash.Bytes(valueSeed, value) }

// labelOf describes the events of one revision.
func labelOf(events ...object) (label string) {
	for _, event := range events {
		label += fmt.Sprintf("%s=%x;", event.key, event.hash)
	}
	return label
}

func newLedger(watches int) *ledger {
	return &ledger{base: 1, objects: map[string]object{}, watches: slices.Repeat([]int64{1}, watches), labels: map[int64]string{}}
}

func (l *ledger) head() int64 { return l.base + int64(len(l.commits)) }

// delivered returns the last revision of the slowest watch and of the fastest.
func (l *ledger) delivered() (slowest, fastest int64) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return slices.Min(l.watches), l.head()
}

func (l *ledger) begin(c *kubeCall, now time.Duration) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	c.begin, c.floor, c.failure = now, l.head(), errUnanswered
	l.calls = append(l.calls, c)
}

func (l *ledger) end(c *kubeCall, now time.Duration, answer kubeAnswer) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	c.end, c.kubeAnswer = now, answer
}

// deliver records that a watch has delivered all events of a revision.
func (l *ledger) deliver(watch int, revision int64, got commit) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if revision != l.watches[watch]+1 {
		return fmt.Errorf("gap or repetition: revision %d follows %d", revision, l.watches[watch])
	}
	l.watches[watch] = revision
	label := labelOf(got.events...)
	if revision > l.head() {
		l.commits, l.labels[revision] = append(l.commits, got), label
	}
	if l.labels[revision] != label {
		return fmt.Errorf("watches differ: revision %d is %s here and %s elsewhere", revision, label, l.labels[revision])
	}
	return nil
}

// skip lets a watch continue after a compacted revision.
func (l *ledger) skip(watch int, compacted int64) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.watches[watch] = compacted
}

// check judges the present window and moves it on. Only one goroutine may call it at a time.
func (l *ledger) check(now time.Duration) error {
	l.mutex.Lock()
	w := window{base: l.base, commits: l.commits, objects: maps.Clone(l.objects), revisions: map[string]int64{}}
	for _, c := range l.calls {
		w.calls = append(w.calls, *c)
		if c.revision > l.head() { // The next window will have its events.
			w.calls[len(w.calls)-1].kubeAnswer = kubeAnswer{failure: errUnanswered}
		}
	}
	l.mutex.Unlock()
	for i, c := range w.commits {
		w.revisions[labelOf(c.events...)] = w.base + int64(i) + 1
	}
	if err := w.checkOrder(); err != nil {
		return err
	}
	if err := w.checkValues(); err != nil {
		return err
	}

	base := w.settled()
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for ; l.base < base; l.base, l.commits = l.base+1, l.commits[1:] {
		l.commits[0].apply(l.objects)
	}
	for i, c := range w.calls {
		revision := w.revisionOf(c)
		isVoid := revision == 0 && (c.label == "" || now-c.end > lateMax)
		if c.failure != errUnanswered && (isVoid || revision != 0 && revision <= base) {
			l.calls[i] = nil
		}
	}
	l.calls = slices.DeleteFunc(l.calls, func(c *kubeCall) bool { return c == nil })
	slowest := slices.Min(l.watches)
	maps.DeleteFunc(l.labels, func(revision int64, _ string) bool { return revision <= slowest })
	return nil
}

func (c commit) apply(objects map[string]object) {
	for _, event := range c.events {
		if objects[event.key] = event; event.revision == 0 {
			delete(objects, event.key)
		}
	}
}

// isExpiry is true if the commit only deletes keys whose lease may have run out.
func (c commit) isExpiry() bool {
	return !slices.ContainsFunc(c.events, func(event object) bool {
		text, _, _ := strings.Cut(strings.TrimPrefix(event.key, leasedPrefix), "/")
		earliest, err := strconv.ParseInt(text, 10, 64)
		return event.revision != 0 || err != nil || c.seen < time.Duration(earliest)
	})
}

// window is a copy of the ledger's unsettled part.
type window struct {
	base      int64
	objects   map[string]object
	commits   []commit
	calls     []kubeCall
	revisions map[string]int64 // by label
}

// revisionOf returns the revision at which a call took effect, or 0 if none is known.
func (w *window) revisionOf(c kubeCall) int64 {
	if c.failure != nil {
		return w.revisions[c.label]
	}
	return c.revision
}

// checkOrder presents the store to checkHistory as one register that holds the last commit's label.
func (w *window) checkOrder() error {
	var operations []operation
	var events []written
	values := []string{""}
	for i, c := range w.commits {
		label := labelOf(c.events...)
		events, values = append(events, written{revision: int64(i + 2), value: label}), append(values, label)
		if c.isExpiry() {
			operations = append(operations, operation{value: label, failure: errUnanswered})
		}
	}
	for _, c := range w.calls {
		op := operation{member: c.member, begin: c.begin, end: c.end, failure: c.failure, wrote: c.wrote, revision: c.revision - w.base + 1}
		before := c.revision - w.base
		if c.wrote || c.failure != nil {
			op.value, before = c.label, before-1
		}
		if c.failure == nil {
			if before < 0 {
				return fmt.Errorf("not linearizable: revision %d was known before this call began: %+v", w.base, c)
			}
			op.found = values[before]
		}
		operations = append(operations, op)
	}
	if err := checkHistory(operations, events); err != nil {
		return fmt.Errorf("%w\nadd %d to the revisions above", err, w.base-1)
	}
	return nil
}

// checkValues replays the commits, and compares each guard and each read with the store of its time.
func (w *window) checkValues() error {
	at := map[int64][]kubeCall{}
	for _, c := range w.calls {
		if revision := w.revisionOf(c); c.wrote || c.failure != nil {
			c.wrote = true
			at[revision-1] = append(at[revision-1], c)
		} else {
			at[revision] = append(at[revision], c)
		}
	}
	for i := 0; i <= len(w.commits); i++ {
		if i > 0 {
			w.commits[i-1].apply(w.objects)
		}
		for _, c := range at[w.base+int64(i)] {
			if present := w.objects[c.key].revision; c.guarded && c.wrote != (present == c.expected) {
				return fmt.Errorf("wrong guard: the key had revision %d: %+v", present, c)
			}
			if c.wrote {
				continue
			}
			if want := w.read(c.key); !slices.Equal(c.found, want) {
				return fmt.Errorf("wrong read: the watches say %v: %+v", want, c)
			}
		}
	}
	return nil
}

func (w *window) read(key string) (found []object) {
	for _, o := range w.objects {
		if o.key == key || strings.HasSuffix(key, "/") && strings.HasPrefix(o.key, key) {
			found = append(found, o)
		}
	}
	slices.SortFunc(found, func(a, b object) int { return cmp.Compare(a.key, b.key) })
	return found
}

// settled returns the base of the next window. That window keeps every call that overlaps an
// unanswered one, and every revision that an unanswered call may return.
func (w *window) settled() int64 {
	base := w.base + int64(len(w.commits))
	oldest := slices.IndexFunc(w.calls, func(c kubeCall) bool { return c.failure == errUnanswered })
	for _, c := range w.calls {
		if c.failure == errUnanswered {
			base = min(base, c.floor)
		} else if oldest >= 0 && c.failure == nil && c.end >= w.calls[oldest].begin {
			base = min(base, c.revision-1)
		}
	}
	return max(base, w.base)
}

// TestLedgerRefusesBadHistories runs each history as one window and as two.
func TestLedgerRefusesBadHistories(t *testing.T) {
	leased := leasedPrefix + "50/e"
	a1, a2, e := object{"a", 2, 1}, object{"a", 4, 2}, object{leased, 3, 1}
	answered := func(revision int64, found ...object) kubeAnswer { return kubeAnswer{revision: revision, found: found} }
	wrote, failed := kubeAnswer{wrote: true, revision: 4}, kubeAnswer{failure: errors.New("timeout")}
	put, read := kubeCall{key: "a", label: labelOf(a2)}, kubeCall{key: "a"}
	guarded := func(expected int64) kubeCall {
		return kubeCall{key: "a", label: labelOf(a2), guarded: true, expected: expected}
	}
	only := func(event object, seen time.Duration) []commit { return []commit{{[]object{event}, seen}} }
	for _, row := range []struct {
		name    string
		call    kubeCall // after the puts of a1 and e
		answer  kubeAnswer
		commits []commit
		want    string
	}{
		{"fresh read", read, answered(3, a1), nil, ""},
		{"guarded put", guarded(2), wrote, only(a2, 0), ""},
		{"failed put, executed", put, failed, only(a2, 0), ""},
		{"failed put, dropped", put, failed, nil, ""},
		{"expiry", read, answered(4, a1), only(object{key: leased}, 50), ""},
		{"early expiry", read, answered(4, a1), only(object{key: leased}, 49), "no client wrote"},
		{"stale read", read, answered(2, a1), nil, "not linearizable"},
		{"wrong value", read, answered(3, object{"a", 2, 9}), nil, "wrong read"},
		{"incomplete list", kubeCall{key: leasedPrefix}, answered(3), nil, "wrong read"},
		{"guard ignored", guarded(1), wrote, only(a2, 0), "wrong guard"},
		{"guard ignored by a failed put", guarded(1), failed, only(a2, 0), "wrong guard"},
		{"guard refused", guarded(2), answered(3, a1), nil, "wrong guard"},
		{"lost put", put, wrote, only(object{key: leased}, 50), "answer and event differ"},
		{"invented put", read, answered(3, a1), only(a2, 0), "no client wrote"},
	} {
		for _, isSplit := range []bool{false, true} {
			l := newLedger(1)
			for i, o := range []object{a1, e} {
				c := &kubeCall{key: o.key, label: labelOf(o)}
				l.begin(c, time.Duration(2*i))
				l.end(c, time.Duration(2*i+1), kubeAnswer{wrote: true, revision: o.revision})
				must(t, l.deliver(0, o.revision, commit{events: []object{o}}))
			}
			c := row.call
			l.begin(&c, 10)
			if isSplit {
				must(t, l.check(10))
				if len(l.commits) != 0 || len(l.calls) != 1 {
					t.Errorf("%s: the ledger keeps %d commits and %d calls", row.name, len(l.commits), len(l.calls))
				}
			}
			l.end(&c, 11, row.answer)
			for _, next := range row.commits {
				must(t, l.deliver(0, 4, next))
			}
			got := ""
			if err := l.check(12); err != nil {
				got, _, _ = strings.Cut(err.Error(), ":")
			}
			if got != row.want {
				t.Errorf("%s, split %t: %q, want %q", row.name, isSplit, got, row.want)
			}
		}
	}
}

func TestLedgerRefusesBadWatches(t *testing.T) {
	one, other := commit{events: []object{{"a", 2, 1}}}, commit{events: []object{{"a", 2, 2}}}
	l := newLedger(2)
	must(t, l.deliver(0, 2, one))
	if l.deliver(0, 2, one) == nil || l.deliver(1, 3, one) == nil || l.deliver(1, 2, other) == nil {
		t.Error("the ledger accepts a repeated, a skipped or a different event")
	}
}
