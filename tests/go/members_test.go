package contract

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// patient keeps a loaded machine from causing an election in a test that expects none.
const patient = "--election-timeout=3000"

// exchange writes a key at each member and reads it at all.
func exchange(t *testing.T, members []*server, key string) {
	t.Helper()
	for _, writer := range members {
		await(t, writer, "Put", fmt.Sprintf(`key:%q value:%q`, key, writer.name), "@*")
		holds(t, members, key, writer.name)
	}
}

// holds checks the first answer that each member gives to a linearizable read.
func holds(t *testing.T, members []*server, key, value string) {
	t.Helper()
	for _, s := range members {
		eventually(t, func() error {
			got, err := pb.NewKVClient(s.conn).Range(s.context(), &pb.RangeRequest{Key: []byte(key)})
			if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value) {
				t.Fatalf("%s has %v, want %s=%s", s.name, got.Kvs, key, value)
			}
			return err
		})
	}
}

// TestMembersTheHardWay uses the flags of the guide "Kubernetes the hard way" and no others. As in
// the guide, one certificate serves all members and clients.
func TestMembersTheHardWay(t *testing.T) {
	members := newCluster(t, 3)
	secured, config := newAuthority(t).shared(t.TempDir())
	advertise(members, func(s *server) string { return "https://" + s.peer })
	for _, s := range members {
		s.tls = config
		s.words = append([]string{
			"--name", s.name,
			"--initial-advertise-peer-urls", "https://" + s.peer,
			"--listen-peer-urls", "https://" + s.peer,
			"--listen-client-urls", "https://" + s.address + ",https://" + freeAddress(t),
			"--advertise-client-urls", "https://" + s.address,
			"--initial-cluster-token", "etcd-cluster-0",
			"--initial-cluster", s.cluster,
			"--initial-cluster-state", "new",
			"--data-dir=" + filepath.Join(s.dir, "data"),
		}, secured...)
	}

	exchange(t, runCluster(t, members[:2]), "early")
	members[2].run()
	holds(t, members, "early", "member1")
	exchange(t, members, "late")
	before := listed(t, members, "https://")

	for _, s := range members {
		s.terminate(30 * time.Second)
	}
	runCluster(t, members)
	holds(t, members, "early", "member1")
	holds(t, members, "late", "member2")
	exchange(t, members, "again")
	if after := listed(t, members, "https://"); after != before {
		t.Errorf("the restart changed %s to %s", before, after)
	}
}

// listed checks that each member lists all with their names and URLs. It returns the list.
func listed(t *testing.T, members []*server, scheme string) string {
	t.Helper()
	want := map[uint64]string{}
	for _, s := range members {
		want[s.member.ID] = fmt.Sprint(s.header.ClusterId, s.name, []string{scheme + s.peer}, []string{scheme + s.address})
	}
	for _, s := range members {
		eventually(t, func() error {
			list, err := pb.NewClusterClient(s.conn).MemberList(s.context(), &pb.MemberListRequest{Linearizable: true})
			if err != nil {
				return err
			}
			got := map[uint64]string{}
			for _, m := range list.Members {
				got[m.ID] = fmt.Sprint(list.Header.ClusterId, m.Name, m.PeerURLs, m.ClientURLs)
			}
			if fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("%s lists %v, want %v", s.name, got, want)
			}
			return nil
		})
	}
	return fmt.Sprint(want)
}

func TestMembersOnIPv6(t *testing.T) {
	listener, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		notChecked(t, "no IPv6: ", err)
	}
	must(t, listener.Close())
	members := newCluster(t, 3)
	for _, s := range members {
		s.address, s.peer = freeAddress6(t), freeAddress6(t)
	}
	advertise(members, func(s *server) string { return "http://" + s.peer })
	exchange(t, runCluster(t, members), "k")
	listed(t, members, "http://")
}

// TestMembersKeepALease: a leader wakes after a lease has run out by its own clock. Its successor
// has prolonged the lease, so the lease stays.
func TestMembersKeepALease(t *testing.T) {
	const ttl = 8 * time.Second
	members := runCluster(t, newCluster(t, 3, patient))
	first, others := leader(t, members)
	check(t, first, []step{
		{call: "LeaseGrant", req: `ID:7 TTL:8`, want: `@1 ID=7 TTL=8`},
		{call: "Put", req: `key:"lock" value:"held" lease:7`, want: `@2`},
	})
	thaw := first.freeze()
	expired := time.Now().Add(ttl + time.Second)
	second, _ := leader(t, others)
	prolong := func(until time.Time) {
		t.Helper()
		for more := true; more; more = time.Now().Before(until) {
			await(t, second, "LeaseKeepAlive", `ID:7`, `@2 ID=7 TTL=8`)
			time.Sleep(250 * time.Millisecond)
		}
	}
	prolong(expired)
	thaw()
	prolong(time.Now().Add(3 * time.Second))
	holds(t, members, "lock", "held")
	await(t, first, "LeaseKeepAlive", `ID:7`, `@2 ID=7 TTL=8`)
}

// TestMembersShareTokens: the first call with a simple token succeeds at every member.
func TestMembersShareTokens(t *testing.T) {
	members := runCluster(t, newCluster(t, 3, patient, "--bcrypt-cost=4"))
	check(t, members[0], users)
	for round := range 18 {
		token := members[round%3].login("ada", "a").token
		for i := range members {
			// Every member gets to be the first that sees a token of every other.
			s := members[(round/3+i)%3].as(token)
			if judge == "etcd" { // A member of etcd that lags may refuse a new token for a moment.
				await(t, s, "Range", `key:"b0"`, "@*")
			}
			for _, row := range []step{
				{call: "Range", req: `key:"a" serializable:true count_only:true`, want: `@* count=1`},
				{call: "Put", req: `key:"a"`, want: `@*`},
				{call: "Put", req: `key:"x"`, want: denied},
			} {
				if got := s.call(row.call, row.req); !matches(got, row.want) {
					t.Fatalf("%s at %s with a token of member%d: %s, want %s", row.call, s.name, round%3, got, row.want)
				}
			}
		}
	}
}

// TestClusterRollingRestart: clients that know all members do not notice an upgrade.
func TestClusterRollingRestart(t *testing.T) {
	if judge != "ringbolt" {
		notChecked(t, "etcd drops writes while it hands over")
	}
	members := startCluster(t, 3, patient)
	var written atomic.Int64
	var writers sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	defer writers.Wait()
	defer stop()
	for i := range 8 {
		c := eagerClient(t, members...)
		writers.Go(func() {
			key := fmt.Sprint("writer", i)
			for version := int64(0); running.Err() == nil; version++ {
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				got, err := c.Put(ctx, key, "v", clientv3.WithPrevKV())
				cancel()
				if err != nil {
					t.Errorf("%s, put %d: %v", key, version, err)
					stop()
				} else if got.PrevKv.GetVersion() != version {
					t.Errorf("%s has version %d after %d puts", key, got.PrevKv.GetVersion(), version)
					stop()
				}
				written.Add(1)
			}
		})
	}
	progress := func() {
		time.Sleep(500 * time.Millisecond) // Clients connect again.
		for goal := written.Load() + 100; written.Load() < goal; time.Sleep(10 * time.Millisecond) {
			if running.Err() != nil {
				t.FailNow()
			}
		}
	}
	for range 2 {
		first, followers := leader(t, members)
		for _, s := range append(followers, first) {
			progress()
			t.Logf("restarting %s while %s leads", s.name, first.name)
			s.terminate(30 * time.Second)
			progress()
			s.run()
		}
	}
	progress()
}
