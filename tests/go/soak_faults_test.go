package contract

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// soakFault is one kind of fault. Its function returns when the cause is gone and recovery can begin.
type soakFault struct {
	name    string
	target  faultTarget
	traits  faultTraits
	inflict func(strike)
}

type faultTarget int

const (
	theLeader faultTarget = iota
	aFollower
	anyMember
	aMinority // with the leader
	allMembers
)

type faultTraits int

const (
	restarts   faultTraits = 1 << iota // it ends the victim's process
	losesData                          // the victim is lost until it serves again
	needsCalm                          // all members must serve when it begins
	needsMount                         // the victim needs a filesystem of its own
)

func (f soakFault) is(trait faultTraits) bool { return f.traits&trait != 0 }

var soakFaults = []soakFault{
	{"kill-leader", theLeader, restarts, strike.kill},
	{"kill-follower", aFollower, restarts, strike.kill},
	{"kill-minority", aMinority, restarts, strike.kill},
	{"kill-all", allMembers, restarts, strike.kill},
	{"terminate-leader", theLeader, restarts, strike.terminate},
	{"terminate-follower", aFollower, restarts, strike.terminate},
	{"terminate-all", allMembers, restarts, strike.terminate},
	{"pause-leader", theLeader, 0, strike.freeze},
	{"pause-follower", aFollower, 0, strike.freeze},
	{"partition-leader", aMinority, 0, strike.partition},
	{"partition-follower", aFollower, 0, strike.partition},
	{"cut-one-link", aFollower, 0, strike.cutLink},
	{"slow-links", anyMember, 0, strike.slowLinks},
	{"drop-large-packets", anyMember, 0, strike.dropLargePackets},
	{"move-leader", theLeader, 0, strike.moveLeader},
	{"wipe", anyMember, restarts | losesData, strike.wipeData},
	{"damage-page", anyMember, restarts | losesData | needsCalm, strike.damagePage},
	{"damage-log", anyMember, restarts | losesData | needsCalm, strike.damageLog},
	{"long-absence", anyMember, restarts | needsCalm, strike.longAbsence},
	{"replace", anyMember, restarts | losesData | needsCalm, strike.replace},
	{"stall-disk", anyMember, needsCalm | needsMount, strike.stallDisk},
	{"fill-disk", anyMember, needsCalm | needsMount, strike.fillDisk},
}

// strike is one occurrence of a fault.
type strike struct {
	*soak
	random  *rand.Rand
	leader  *machine
	victims []*machine
	victim  *machine // the first victim
	other   *machine // no victim, unless all are
}

func (s *soak) inflict(fault soakFault, random *rand.Rand, prefix string) {
	order := slices.Clone(s.machines)
	random.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	k := strike{soak: s, random: random, leader: s.findLeader()}
	if k.leader == nil {
		k.leader, prefix = order[0], prefix+"(no leader known) "
	}
	order = slices.Insert(slices.DeleteFunc(order, func(m *machine) bool { return m == k.leader }), 0, k.leader)
	switch fault.target {
	case theLeader:
		k.victims = order[:1]
	case aFollower:
		k.victims = order[1:2]
	case anyMember:
		k.victims = order[random.IntN(2):][:1]
	case aMinority:
		k.victims = order[:len(order)/2]
	case allMembers:
		k.victims = order
	}
	if fault.is(restarts) && slices.Contains(k.victims, s.spared) {
		return
	}
	k.victim, k.other = k.victims[0], order[len(order)-1]
	var names []string
	for _, m := range k.victims {
		names = append(names, m.name)
	}
	s.story = append(s.story, s.say("%s%s %s; %s leads", prefix, fault.name, strings.Join(names, " "), k.leader.name))
	s.counts[fault.name]++
	fault.inflict(k)
}

// findLeader returns the first member that claims to lead, or nil if none does so at once.
func (s *soak) findLeader() *machine {
	ctx, cancel := context.WithTimeout(s.ctx, 500*time.Millisecond)
	defer cancel()
	claims := make(chan *machine, len(s.machines))
	for _, m := range s.machines {
		go func() {
			got, err := pb.NewMaintenanceClient(m.direct.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
			if err == nil && got.Leader == got.Header.MemberId {
				claims <- m
			} else {
				claims <- nil
			}
		}()
	}
	for range s.machines {
		if m := <-claims; m != nil {
			return m
		}
	}
	return nil
}

// linger lets a fault last. Most faults last until a healthy quorum has acknowledged writes, so that
// their end cannot hide an outage.
func (k strike) linger() {
	k.sleep(300*time.Millisecond + timeBelow(k.random, 2*k.settings.election))
	if k.random.IntN(4) > 0 {
		k.awaitWrites()
	}
}

// awaitWrites returns after some more writes, or when no healthy quorum is left.
func (s *soak) awaitWrites() {
	hasQuorum := true
	for goal := s.writes.Load() + 5; hasQuorum && s.writes.Load() < goal; s.sleep(50 * time.Millisecond) {
		s.locked(func() { hasQuorum = s.hasQuorum() })
	}
}

// restart stops the victims, does something while they are down, and starts them again.
func (k strike) restart(how syscall.Signal, meanwhile func()) {
	defer k.impair(k.victims...)()
	k.stop(how, k.victims...)
	meanwhile()
	k.start(k.victims...)
}

func (k strike) kill() { k.restart(syscall.SIGKILL, k.linger) }

func (k strike) terminate() { k.restart(syscall.SIGTERM, k.linger) }

func (k strike) freeze() {
	defer k.impair(k.victim)()
	defer k.victim.freeze()()
	k.linger()
}

func (k strike) disturb(fault linkFault) {
	if fault.hits == nil {
		fault.hits = around(serversOf(k.victims)...)
	}
	defer k.impair(k.victims...)()
	defer k.wires.heal(k.random.IntN(2) == 0)
	k.wires.inflict(fault)
	k.linger()
}

func (k strike) partition() { k.disturb(linkFault{cut: true}) }

// cutLink separates the leader from one follower. Both still reach the other members.
func (k strike) cutLink() {
	a, b := k.leader.server, k.victim.server
	k.disturb(linkFault{cut: true, hits: func(w wire) bool { return w == wire{a, b} || w == wire{b, a} }})
}

func (k strike) slowLinks() {
	k.disturb(linkFault{delay: timeBelow(k.random, k.settings.election/4), rate: (1 + k.random.IntN(8)) << 20})
}

// dropLargePackets lets heartbeats and TLS handshakes pass, but no pod.
func (k strike) dropLargePackets() { k.disturb(linkFault{packetMax: 4000}) }

// moveLeader may be refused, for the target may be recovering. Writes must go on in any case.
func (k strike) moveLeader() {
	k.impair()
	ctx, cancel := context.WithTimeout(k.ctx, 3*k.settings.election)
	defer cancel()
	target, err := pb.NewMaintenanceClient(k.other.direct.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	if err == nil {
		_, err = k.leader.direct.MoveLeader(ctx, target.Header.MemberId)
	}
	if err != nil {
		k.say("  the leadership did not move to %s: %v", k.other.name, err)
	}
}

func (k strike) wipeData() {
	k.restart(syscall.SIGKILL, func() {
		k.wipe(k.victim)
		k.linger()
	})
}

// longAbsence needs a copy if the log is short. Otherwise the victim may catch up from the log.
func (k strike) longAbsence() {
	k.restart(syscall.SIGKILL, func() {
		k.locked(func() { k.victim.recovering = true })
		k.awaitWrites()
		k.writeBallast(k.other, absenceBytes)
	})
}

// replace removes a dead or a running member, and adds a new one at its addresses.
func (k strike) replace() {
	id := k.idOf(k.victim)
	defer k.impair(k.victim)()
	k.expectExit(k.victim)
	isDead := k.random.IntN(2) == 0
	if isDead {
		k.stop(syscall.SIGKILL, k.victim)
	}
	k.changeMembers("the member is removed", len(k.machines)-1, func(ctx context.Context) error {
		_, err := k.other.direct.MemberRemove(ctx, id)
		return err
	})
	if !isDead {
		k.until("the removed member exits", func(context.Context) error {
			select {
			case <-k.victim.exited:
				return nil
			default:
				return errors.New("it still runs")
			}
		})
		k.stop(syscall.SIGKILL, k.victim) // It checks the exit code.
	}
	k.wipe(k.victim)
	k.changeMembers("the member is added", len(k.machines), func(ctx context.Context) error {
		_, err := k.other.direct.MemberAdd(ctx, []string{k.victim.peerURL})
		return err
	})
	// The founders' flags no longer describe the cluster.
	const existing = "--initial-cluster-state=existing"
	for _, m := range k.machines {
		if !slices.Contains(m.baseFlags, existing) {
			m.baseFlags = append(m.baseFlags, existing)
		}
	}
	k.start(k.victim)
}

// changeMembers repeats a change until the cluster has this size. A failed change may have been made.
func (k strike) changeMembers(goal string, size int, send func(context.Context) error) {
	k.until(goal, func(ctx context.Context) error {
		got, err := k.other.direct.MemberList(ctx)
		if err != nil || len(got.Members) == size {
			return err
		}
		if err := send(ctx); err != nil {
			return fmt.Errorf("the cluster has %d members: %w", len(got.Members), err)
		}
		return nil
	})
}
