package contract

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const comparesHistory = "comparing with a member whose etcd stopped earlier"

// stopApart stops the first etcd, lets the others write, and then stops them too.
func stopApart(t *testing.T, members []*server, compacts bool) {
	members[0].terminate(time.Minute)
	c := members[1].client()
	var revision int64
	for range 3 {
		eventually(t, func() error {
			put, err := c.Put(members[1].context(), "later", "write")
			if err == nil {
				revision = put.Header.Revision
			}
			return err
		})
	}
	if compacts {
		_, err := c.Compact(t.Context(), revision)
		must(t, err)
	}
	for _, s := range members[1:3] {
		holdsValue(t, s, "later", "write")
	}
	for _, s := range members[1:] {
		s.terminate(time.Minute)
	}
}

// differingEtcds are three etcds that serve. One has another value under the key k.
func differingEtcds(t *testing.T, folder, version string, odd int) []*server {
	members := newCluster(t, 3)
	backups := t.TempDir()
	for _, value := range []string{"odd", "usual"} {
		s := startBinary(t, filepath.Join(folder, "etcd"))
		_, err := s.client().Put(t.Context(), "k", value)
		must(t, err)
		save(t, s.client(), filepath.Join(backups, value))
		s.kill()
	}
	for i, s := range members {
		s.path, s.runsEtcd = filepath.Join(folder, "etcd"), true
		restoreWithEtcd(t, folder, filepath.Join(backups, map[bool]string{true: "odd", false: "usual"}[i == odd]), s)
	}
	storeFounding(t, version, runCluster(t, members)...)
	return members
}

func takeOver(flags string, members ...*server) {
	for _, s := range members {
		s.path, s.flags = executable, strings.Fields(flags)
		s.launch()
	}
}

func holdsValue(t *testing.T, s *server, key, want string) {
	t.Helper()
	c := s.client()
	eventually(t, func() error {
		got, err := c.Get(s.context(), key, clientv3.WithSerializable())
		if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != want) {
			return fmt.Errorf("%s holds %v, and not %q", s.name, got.Kvs, want)
		}
		return err
	})
}

// allRefuse waits until the members have exited with this reason, and with etcd's files unchanged.
func allRefuse(t *testing.T, why string, members ...*server) {
	t.Helper()
	for _, s := range members {
		select {
		case <-s.exited:
		case <-s.log.ready:
			t.Fatalf("%s serves", s.name)
		case <-time.After(time.Minute):
			t.Fatalf("%s neither serves nor refuses", s.name)
		}
		if !strings.Contains(s.log.text(), why) || s.hasSwitched() {
			t.Fatalf("%s has not refused with %q", s.name, why)
		}
	}
}

// TestTakeOverRefusesOddData has the odd etcd stop first, and last.
func TestTakeOverRefusesOddData(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, oddAt := range []int{0, 2} {
			t.Run(fmt.Sprint(oddAt), func(t *testing.T) {
				members := differingEtcds(t, folder, version, oddAt)
				stopApart(t, members, false)
				odd, usual := members[oddAt], slices.Delete(slices.Clone(members), oddAt, oddAt+1)

				// These two have no entry in common.
				takeOver("--take-over=majority", members[0], members[2])
				allRefuse(t, "have different data", members[0], members[2])

				// They stay until the third shows which one is right.
				takeOver("--take-over", members[0], members[2])
				members[0].awaitLog("no majority shows which is right")
				takeOver("--take-over", members[1])
				blame := fmt.Sprintf("%s (%s) and the majority have different data", odd.name, odd.hex())
				allRefuse(t, blame, members...)

				takeOver("--take-over=majority", usual...)
				for _, s := range usual {
					s.ready()
					holdsValue(t, s, "later", "write")
					holdsValue(t, s, "k", "usual")
				}
				if oddAt == 2 {
					takeOver("--take-over", odd)
					allRefuse(t, blame, odd)
				}
			})
		}
	})
}

// TestTakeOverOfEtcdsThatStoppedApart has healthy etcds, one of which is a learner.
func TestTakeOverOfEtcdsThatStoppedApart(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := servingEtcds(t, folder, version, 3, "--strict-reconfig-check=false")
		learner := newServer(t, members[0].path, "learner", []string{"--initial-cluster-state=existing"})
		_, err := members[0].client().MemberAddAsLearner(t.Context(), []string{"http://" + learner.peer})
		must(t, err)
		learner.cluster, learner.runsEtcd = members[0].cluster+",learner=http://"+learner.peer, true
		learner.run()
		t.Cleanup(learner.kill)
		// etcd 3.5 saves a change of members only with the next write.
		_, err = members[0].client().Put(t.Context(), "k", "with learner")
		must(t, err)
		holdsValue(t, learner, "k", "with learner")
		members = append(members, learner)
		stopApart(t, members, false)

		takeOver("--take-over", learner)
		learner.awaitLog("the takeover waits until all voters")
		takeOver("--take-over=majority", members[:2]...)
		members[1].awaitLog(comparesHistory)
		members[0].ready()
		takeOver("--take-over", members[2])
		for _, s := range members {
			s.ready()
			holdsValue(t, s, "later", "write")
		}
	})
}

// TestTakeOverWithoutComparison has etcds that have compacted the state of the one that stopped first.
func TestTakeOverWithoutComparison(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, way := range []string{"the third voter comes", "one goes on alone"} {
			t.Run(way, func(t *testing.T) {
				members := differingEtcds(t, folder, version, 0)
				stopApart(t, members, true)
				takeOver("--take-over=majority", members[:2]...)
				for _, s := range members[:2] {
					s.awaitLog("cannot compare their data")
					if s.hasSwitched() {
						t.Fatalf("%s has gone on without a comparison", s.name)
					}
				}
				serving := members
				if way == "the third voter comes" {
					takeOver("--take-over", members[2])
				} else {
					serving = members[1:2]
					members[0].kill()
					members[1].kill()
					takeOver("--take-over --force-new-cluster", members[1])
				}
				for _, s := range serving {
					s.ready()
					holdsValue(t, s, "later", "write")
					holdsValue(t, s, "k", "usual")
				}
			})
		}
	})
}
