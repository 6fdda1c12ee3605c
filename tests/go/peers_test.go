package contract

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// hex is the member's ID as labels have it.
func (s *server) hex() string { return fmt.Sprintf("%x", s.member.ID) }

// addLearner announces a learner to a cluster. It does not start it.
func addLearner(t *testing.T, at *server) *server {
	t.Helper()
	s := newServer(t, executable, "learner", append(slices.Clone(at.flags), "--initial-cluster-state=existing"))
	s.cluster = at.cluster + ",learner=http://" + s.peer
	// The cluster refuses until its members have been connected for five seconds.
	eventually(t, func() error {
		added, err := pb.NewClusterClient(at.conn).MemberAdd(at.context(),
			&pb.MemberAddRequest{PeerURLs: []string{"http://" + s.peer}, IsLearner: true})
		s.member = added.GetMember()
		return err
	})
	return s
}

// fetch is a GET whose answer a table cannot spell out.
func fetch(t *testing.T, url string, status int) (http.Header, []byte) {
	t.Helper()
	answer, err := (&http.Client{Timeout: 45 * time.Second}).Get(url)
	must(t, err)
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	must(t, err)
	if answer.StatusCode != status {
		t.Fatalf("%s: %d %q, want %d", url, answer.StatusCode, body, status)
	}
	return answer.Header, body
}

func TestMembersProbes(t *testing.T) {
	members := runCluster(t, newCluster(t, 3, patient))
	first, followers := leader(t, members)
	const healthy = `{"health":"true","reason":""}`
	alive := []request{
		{path: "/health?serializable=true", status: 200, body: healthy},
		{path: "/livez", status: 200, body: "ok\n"},
	}
	for _, s := range members {
		probe(t, s, append(alive,
			request{path: "/health", status: 200, body: healthy},
			request{path: "/readyz", status: 200, body: "ok\n"}))
	}

	learner := addLearner(t, first)
	caughtUp(t, members)
	learner.run()
	t.Cleanup(learner.kill)
	probe(t, learner, append(alive,
		request{path: "/health", status: 200, body: healthy},
		request{path: "/readyz/non_learner", status: 503, body: "[-]non_learner failed: not supported for learner\n\n"},
		request{path: "/readyz?exclude=non_learner", status: 200, body: "ok\n"}))
	fetch(t, "http://"+learner.address+"/readyz", 503)

	// The learner makes no quorum.
	followers[0].kill()
	followers[1].kill()
	shows(t, first, exactly(0, "etcd_server_has_leader"))
	probe(t, first, append(alive,
		request{path: "/health", status: 503, body: `{"health":"false","reason":"RAFT NO LEADER"}` + "\n"}))
	const unready = "[-]linearizable_read failed: etcdserver: request timed out\n" +
		"[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\n\n"
	if _, got := fetch(t, "http://"+first.address+"/readyz", 503); sorted(string(got)) != sorted(unready) {
		t.Errorf("/readyz without a quorum: %q, want %q", got, unready)
	}
}

// caughtUp waits until each member has applied all that is committed.
func caughtUp(t *testing.T, members []*server) {
	t.Helper()
	for _, s := range members {
		await(t, s, "Range", `key:"missing"`, "@*")
	}
}

func TestMembersPeerPort(t *testing.T) {
	members := runCluster(t, newCluster(t, 3))
	caughtUp(t, members)
	want := map[uint64]string{}
	for _, s := range members {
		want[s.member.ID] = fmt.Sprintf("%s [http://%s] [http://%s]", s.name, s.peer, s.address)
	}
	ask := func(s *server) {
		header, body := fetch(t, "http://"+s.peer+"/members", 200)
		var list []map[string]json.RawMessage
		must(t, json.Unmarshal(body, &list))
		got := map[uint64]string{}
		for _, m := range list {
			var id uint64
			must(t, json.Unmarshal(m["id"], &id))
			got[id] = strings.ReplaceAll(fmt.Sprintf("%s %s %s", m["name"], m["peerURLs"], m["clientURLs"]), `"`, "")
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("/members of %s: %s, want %v", s.name, body, want)
		}
		if header.Get("X-Etcd-Cluster-Id") != fmt.Sprintf("%x", s.header.ClusterId) || header.Get("Content-Type") != "application/json" {
			t.Errorf("/members of cluster %x has the header %v", s.header.ClusterId, header)
		}

		var probing struct {
			OK  bool
			Now time.Time
		}
		_, body = fetch(t, "http://"+s.peer+"/raft/probing", 200)
		if json.Unmarshal(body, &probing) != nil || !probing.OK || time.Since(probing.Now).Abs() > time.Minute {
			t.Errorf("/raft/probing: %s", body)
		}
		_, version := fetch(t, "http://"+s.address+"/version", 200)
		peer := *s
		peer.address = s.peer
		probe(t, &peer, []request{
			{path: "/version", status: 200, body: string(version)},
			{path: "/health", status: 404, body: "404 page not found\n"},
			{method: "POST", path: "/members", status: 405, body: "Method Not Allowed\n", header: "Allow: GET"},
		})
	}
	for _, s := range members {
		s.settle()
		ask(s)
		if _, body := fetch(t, "http://"+s.peer+"/downgrade/enabled", 200); string(body) != "false" {
			t.Errorf("/downgrade/enabled: %q", body)
		}
	}
	members[1].kill()
	members[2].kill()
	shows(t, members[0], exactly(0, "etcd_server_has_leader"))
	ask(members[0])
}

// figure bounds the sum of the rows that pick finds. There must be such rows.
type figure struct {
	low, top float64
	name     string
	labels   []string
}

func exactly(value float64, name string, labels ...string) figure {
	return figure{value, value, name, labels}
}

func atLeast(value float64, name string, labels ...string) figure {
	return figure{value, math.Inf(1), name, labels}
}

// shows waits until one scrape has all these figures.
func shows(t *testing.T, s *server, figures ...figure) {
	t.Helper()
	eventually(t, func() (err error) {
		rows := s.scrapeRows()
		for _, f := range figures {
			if got := sum(pick(rows, f.name, f.labels...)); !(f.low <= got && got <= f.top) {
				err = errors.Join(err, fmt.Errorf("%s%v of %s is %v, want %v to %v", f.name, f.labels, s.name, got, f.low, f.top))
			}
		}
		if err != nil {
			time.Sleep(300 * time.Millisecond) // A scrape is costly.
		}
		return err
	})
}

func TestMembersMetrics(t *testing.T) {
	members := runCluster(t, newCluster(t, 3, patient))
	exchange(t, members, "k")
	first, followers := leader(t, members)
	for _, s := range members {
		status, err := pb.NewMaintenanceClient(s.conn).Status(s.context(), &pb.StatusRequest{})
		must(t, err)
		leads := 0.0
		if s == first {
			leads = 1
		}
		figures := []figure{
			exactly(1, "etcd_server_has_leader"),
			exactly(leads, "etcd_server_is_leader"),
			exactly(0, "etcd_server_is_learner"),
			atLeast(1, "etcd_server_leader_changes_seen_total"),
			atLeast(float64(status.RaftIndex), "etcd_server_proposals_committed_total"),
			atLeast(float64(status.RaftAppliedIndex), "etcd_server_proposals_applied_total"),
			atLeast(1, "etcd_server_apply_duration_seconds_count"),
			exactly(0, "etcd_server_proposals_pending"),
			atLeast(0, "etcd_server_proposals_failed_total"),
			atLeast(0, "etcd_server_heartbeat_send_failures_total"),
			exactly(2, "etcd_network_active_peers"),
		}
		for _, other := range members {
			pair, to := []string{"Local=" + s.hex(), "Remote=" + other.hex()}, "To="+other.hex()
			figures = append(figures, exactly(1, "etcd_network_known_peers", pair...))
			if other != s {
				figures = append(figures,
					exactly(1, "etcd_network_active_peers", pair...),
					atLeast(1, "etcd_network_peer_sent_bytes_total", to),
					atLeast(1, "etcd_network_peer_round_trip_time_seconds_count", to),
					atLeast(0, "etcd_network_peer_round_trip_time_seconds_bucket", to, "le=0.0001"),
					atLeast(0, "etcd_network_peer_round_trip_time_seconds_bucket", to, "le=3.2768"))
			}
			if (s == first) != (other == first) {
				figures = append(figures, atLeast(1, "etcd_network_peer_received_bytes_total", "From="+other.hex()))
			}
		}
		shows(t, s, figures...)
	}

	const changes = "etcd_server_leader_changes_seen_total"
	before := map[*server]float64{}
	for _, s := range members {
		before[s] = sum(pick(s.scrapeRows(), changes))
	}
	second := followers[0]
	await(t, first, "MoveLeader", fmt.Sprintf("targetID:%d", second.member.ID), "")
	for _, s := range members {
		shows(t, s, exactly(before[s]+1, changes))
	}
	shows(t, first, exactly(0, "etcd_server_is_leader"))
	shows(t, second, exactly(1, "etcd_server_is_leader"))

	first.kill()
	pair := []string{"Local=" + second.hex(), "Remote=" + first.hex()}
	shows(t, second,
		exactly(1, "etcd_network_known_peers", pair...),
		exactly(0, "etcd_network_active_peers", pair...),
		atLeast(1, "etcd_network_disconnected_peers_total", pair...))
	eventually(t, func() error {
		_, err := pb.NewClusterClient(second.conn).MemberRemove(second.context(), &pb.MemberRemoveRequest{ID: first.member.ID})
		return err
	})
	shows(t, second, exactly(2, "etcd_network_known_peers"))
}

func TestMembersLearnerMetrics(t *testing.T) {
	first := runCluster(t, newCluster(t, 1))[0]
	learner := addLearner(t, first)
	promote := func() error {
		_, err := pb.NewClusterClient(first.conn).MemberPromote(first.context(), &pb.MemberPromoteRequest{ID: learner.member.ID})
		return err
	}
	if promote() == nil {
		t.Fatal("a learner that never ran was promoted")
	}
	shows(t, first,
		exactly(0, "etcd_server_learner_promote_successes"),
		exactly(1, "etcd_server_learner_promote_failures",
			"Reason=etcdserver: can only promote a learner member which is in sync with leader"))
	learner.run()
	t.Cleanup(learner.kill)
	shows(t, learner, exactly(1, "etcd_server_is_learner"), exactly(1, "etcd_server_has_leader"))
	eventually(t, promote)
	shows(t, first, exactly(1, "etcd_server_learner_promote_successes"))
	shows(t, learner, exactly(0, "etcd_server_is_learner"))
}

// alerts names those of etcd's published alerts about members whose condition holds for the next two
// seconds. etcdMembersDown comes with the member that others fail to send to.
func alerts(members []*server) (firing []string) {
	var up []*server
	for _, s := range members {
		if answer, err := http.Head("http://" + s.address + "/metrics"); err == nil {
			_ = answer.Body.Close()
			up = append(up, s)
		}
	}
	scrape := func() (rows []scraped) {
		for _, s := range up {
			rows = append(rows, s.scrapeRows()...)
		}
		return rows
	}
	before := scrape()
	time.Sleep(2 * time.Second)
	after := scrape()
	if len(up) < (len(members)+1)/2 {
		firing = append(firing, "etcdInsufficientMembers")
	}
	if sum(pick(append(before, after...), "etcd_server_has_leader")) != float64(2*len(up)) {
		firing = append(firing, "etcdNoLeader")
	}
	for _, s := range members {
		failures := func(rows []scraped) float64 { // A missing row counts as zero.
			return sum(append(pick(rows, "etcd_network_peer_sent_failures_total", "To="+s.hex()), scraped{}))
		}
		if failures(after) > failures(before) {
			firing = append(firing, "etcdMembersDown:"+s.name)
		}
	}
	return firing
}

func TestMembersAlerts(t *testing.T) {
	members := runCluster(t, newCluster(t, 3))
	// An alert fires only if its condition lasts, so it has to hold twice in a row.
	expect := func(want ...string) {
		t.Helper()
		eventually(t, func() error {
			for range 2 {
				if got := alerts(members); !slices.Equal(got, want) {
					return fmt.Errorf("alerts %v, want %v", got, want)
				}
			}
			return nil
		})
	}
	expect()
	members[0].kill()
	expect("etcdMembersDown:member0")
	members[1].kill()
	expect("etcdInsufficientMembers", "etcdNoLeader", "etcdMembersDown:member0", "etcdMembersDown:member1")
	runCluster(t, members[:2])
	expect()
}
