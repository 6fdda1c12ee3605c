package main

import (
	"fmt"
	"math/rand/v2"
)

const (
	put     = "put"
	del     = "delete"
	compact = "compact"
)

// An answer is a write that the member has acknowledged. The disk's log has each one as a mark.
type answer struct {
	kind     string
	revision int64
	key      int
	// The value of a put follows from this number.
	seed uint64
}

const answerFormat = "answer %s %d %d %d"

func (a answer) String() string {
	return fmt.Sprintf(answerFormat, a.kind, a.revision, a.key, a.seed)
}

func parseAnswer(mark string) (a answer, isAnswer bool) {
	_, err := fmt.Sscanf(mark, answerFormat, &a.kind, &a.revision, &a.key, &a.seed)
	return a, err == nil
}

func (a answer) keyName() string {
	return fmt.Sprintf("/key/%04d", a.key)
}

// value is small, of a pod's size, or large enough to be stored apart. Half of them compress.
func (a answer) value() string {
	random := rand.New(rand.NewPCG(a.seed, 0))
	sizes := []int{100, 100, 1000, 1000, 1000, 12_000, 12_000, 12_000, 12_000, 200_000}
	value := make([]byte, 1+random.IntN(2*sizes[random.IntN(len(sizes))]))
	period := []int{64, len(value)}[random.IntN(2)]
	for at := range value {
		if at < period {
			value[at] = byte(random.Uint32())
		} else {
			value[at] = value[at-period]
		}
	}
	return string(value)
}

// stateAt is the last put of each key that exists at a revision. The answers are sorted by revision.
func stateAt(answers []answer, revision int64) map[string]answer {
	state := map[string]answer{}
	for _, a := range answers {
		switch {
		case a.revision > revision:
			return state
		case a.kind == put:
			state[a.keyName()] = a
		case a.kind == del:
			delete(state, a.keyName())
		}
	}
	return state
}
