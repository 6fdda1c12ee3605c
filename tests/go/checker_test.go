package contract

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// registers is the number of keys in a history.
const registers = 3

// operation is a get, a put, or a compare-and-put that reads the key if the compare fails.
type operation struct {
	member     string
	begin, end time.Duration
	key        int
	value      string // to put, unique in the history; empty for a get
	compares   bool
	expected   string // by the compare; empty for a missing key

	failure  error // with one, the operation may or may not have been executed
	wrote    bool
	found    string // the value before the operation
	revision int64
}

// written is one event of a watch.
type written struct {
	revision int64
	key      int
	value    string
}

// storeState is the state of storeModel.
type storeState struct {
	revision int64
	values   [registers]string
}

// storeModel is the whole store. Its revision orders operations on different keys too.
var storeModel = porcupine.Model{
	Init: func() any { return storeState{revision: 1} },
	Step: func(before, input, _ any) (bool, any) {
		state, op := before.(storeState), input.(operation)
		found := state.values[op.key]
		writes := op.value != "" && (!op.compares || op.expected == found)
		if writes {
			state.revision++
			state.values[op.key] = op.value
		}
		return op.wrote == writes && op.revision == state.revision && (op.failure != nil || op.found == found), state
	},
}

// checkHistory compares what clients were told with what watches saw from the first revision on.
func checkHistory(operations []operation, watches ...[]written) error {
	events := map[string]written{}
	for i, event := range watches[0] {
		if event.revision != int64(i+2) {
			return fmt.Errorf("gap: revision %d follows %d", event.revision, i+1)
		}
		if earlier, twice := events[event.value]; twice {
			return fmt.Errorf("executed twice: %+v and %+v", earlier, event)
		}
		events[event.value] = event
	}
	for i, other := range watches {
		if !slices.Equal(other, watches[0]) {
			return fmt.Errorf("watches differ: number %d from the first", i)
		}
	}

	var history []porcupine.Operation
	for _, op := range operations {
		event, executed := events[op.value]
		delete(events, op.value)
		// The watches tell what became of a failed write. It may have been executed after its failure.
		if op.failure != nil {
			if !executed {
				continue
			}
			op.wrote, op.revision, op.end = true, event.revision, math.MaxInt64
		}
		if op.wrote != executed || executed && event != (written{op.revision, op.key, op.value}) {
			return fmt.Errorf("answer and event differ: %+v and %+v", op, event)
		}
		history = append(history, porcupine.Operation{Input: op, Call: int64(op.begin), Return: int64(op.end)})
	}
	if len(events) != 0 {
		return fmt.Errorf("no client wrote: %+v", events)
	}
	switch verdict, info := porcupine.CheckOperationsVerbose(storeModel, history, 3*time.Minute); verdict {
	case porcupine.Ok:
		return nil
	case porcupine.Illegal:
		return fmt.Errorf("not linearizable: no order goes on with these:%s", unordered(history, info))
	default:
		return fmt.Errorf("no verdict on %d operations", len(history))
	}
}

// unordered shows the first operations to end that the longest valid order leaves out.
func unordered(history []porcupine.Operation, info porcupine.LinearizationInfo) (text string) {
	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	var left []operation
	for i, op := range history {
		if !slices.Contains(longest, i) {
			left = append(left, op.Input.(operation))
		}
	}
	slices.SortFunc(left, func(a, b operation) int { return int(a.end - b.end) })
	for _, op := range left[:min(len(left), 10)] {
		text += fmt.Sprintf("\n%+v", op)
	}
	return text
}

// TestChecker: each kind of bad history is refused, and for the right reason.
func TestChecker(t *testing.T) {
	put := operation{begin: 1, end: 3, value: "a", wrote: true, revision: 2}
	a, b := written{2, 0, "a"}, written{3, 0, "b"}
	timeout := fmt.Errorf("timeout")
	read := operation{begin: 4, end: 5, found: "a", revision: 2}
	for _, row := range []struct {
		name    string
		next    operation // after put
		watches [][]written
		want    string
	}{
		{"fresh read", read, [][]written{{a}, {a}}, ""},
		{"read during the put", operation{begin: 2, end: 5, revision: 1}, [][]written{{a}}, ""},
		{"failed put, executed", operation{value: "b", failure: timeout}, [][]written{{a, b}}, ""},
		{"failed put, dropped", operation{value: "b", failure: timeout}, [][]written{{a}}, ""},
		{"stale read", operation{begin: 4, end: 5, revision: 1}, [][]written{{a}}, "not linearizable"},
		{"wrong value", operation{begin: 4, end: 5, found: "x", revision: 2}, [][]written{{a}}, "not linearizable"},
		{"compare ignored", operation{begin: 4, end: 5, value: "b", compares: true, expected: "x", wrote: true, found: "a", revision: 3},
			[][]written{{a, b}}, "not linearizable"},
		{"lost put", read, [][]written{{}}, "answer and event differ"},
		{"repeated put", read, [][]written{{a, {3, 0, "a"}}}, "executed twice"},
		{"invented put", read, [][]written{{a, b}}, "no client wrote"},
		{"missed event", read, [][]written{{b}}, "gap"},
		{"diverged member", read, [][]written{{a}, {{2, 0, "b"}}}, "watches differ"},
	} {
		got := ""
		if err := checkHistory([]operation{put, row.next}, row.watches...); err != nil {
			got, _, _ = strings.Cut(err.Error(), ":")
		}
		if got != row.want {
			t.Errorf("%s: %q, want %q", row.name, got, row.want)
		}
	}
}
