package contract

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

type topRow struct {
	Resource, Name           string
	Writes, Conflicts, Reads int
	Watched                  int `json:"watched_bytes"`
	Deleted                  int
}

type usageRow struct {
	Name        string
	Keys, Bytes int
}

func (s *server) insight(words ...string) *exec.Cmd {
	return exec.CommandContext(s.t.Context(), executable, append([]string{"ctl", "--endpoints=" + s.address}, words...)...)
}

// insightOf reads the JSON that a command prints.
func insightOf[T any](s *server, words ...string) (answer T) {
	s.t.Helper()
	var stderr bytes.Buffer
	command := s.insight(append(words, "-w", "json")...)
	command.Stderr = &stderr
	said, err := command.Output()
	if err != nil || json.Unmarshal(said, &answer) != nil {
		s.t.Errorf("%q: %v: %s%s", words, err, said, &stderr)
	}
	return answer
}

func needInsight(t *testing.T) {
	if judge == "etcd" {
		notChecked(t, "etcd has no such command")
	}
}

// topDuring returns the sums of the rows that `top` shows while the load runs.
func topDuring(s *server, load func(), flags ...string) map[string]topRow {
	command := s.insight(append([]string{"top", "-w", "json", "--interval=200ms"}, flags...)...)
	stdout, err := command.StdoutPipe()
	must(s.t, err)
	must(s.t, command.Start())
	defer func() { _, _ = command.Process.Kill(), command.Wait() }()
	lines, sums, done := json.NewDecoder(stdout), map[string]topRow{}, make(chan struct{})
	for turn, quiet := 0, 0; quiet < 5; turn++ {
		var sample struct{ Rows []topRow }
		must(s.t, lines.Decode(&sample))
		for _, row := range sample.Rows {
			name := row.Resource + " " + row.Name
			sum := sums[name]
			sums[name] = topRow{"", "", sum.Writes + row.Writes, sum.Conflicts + row.Conflicts, sum.Reads + row.Reads, sum.Watched + row.Watched, sum.Deleted + row.Deleted}
			quiet = 0
		}
		if turn == 0 {
			go func() { defer close(done); load() }()
		}
		select {
		case <-done:
			quiet++
		default:
		}
	}
	return sums
}

func TestTop(t *testing.T) {
	needInsight(t)
	members := runCluster(t, newCluster(t, 3))
	leader(t, members)
	events := members[2].client().Watch(t.Context(), "/registry/pods/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-events
	load := func() {
		for i := range 30 {
			s := members[i%3]
			s.call("Put", fmt.Sprintf(`key:"/registry/pods/shop/%d" value:"a secret"`, i))
			s.call("Range", `key:"/registry/pods/shop/0"`)
			s.call("Txn", `compare{key:"/registry/example.org/widgets/\x1b[2J\"/a" target:VERSION version:7} `+
				`success{request_put{key:"/registry/example.org/widgets/x/a"}}`)
		}
	}
	got := topDuring(members[0], load, "--cluster", "--by=namespace")
	watched := got["pods *"].Watched
	want := map[string]topRow{
		"pods shop": {Writes: 30, Reads: 30}, "pods *": {Watched: watched},
		`example.org/widgets \x1b[2J"`: {Writes: 30, Conflicts: 30},
	}
	if watched < 30*30 || !reflect.DeepEqual(got, want) {
		t.Errorf("top shows %+v", got)
	}
	if got := topDuring(members[0], load, "--by=client", "--prefix=/registry/pods/"); got[" 127.0.0.1"].Writes != 10 {
		t.Errorf("top shows %+v", got)
	}
	if got := sum(pick(members[0].scrapeRows(), "ringbolt_resource_writes_total", "resource=pods")); got != 20 {
		t.Errorf("the member has counted %v writes of pods", got)
	}
}

func TestTopCountsDeletedKeysLeasesAndLogins(t *testing.T) {
	needInsight(t)
	s := start(t)
	c, ctx := s.client(), t.Context()
	for i := range 50 {
		s.call("Put", fmt.Sprintf(`key:"/registry/events/ci/%02d"`, i))
	}
	got := topDuring(s, func() {
		_, _ = c.Txn(ctx).Then(clientv3.OpDelete("/registry/events/ci/0", clientv3.WithPrefix())).Commit()
		_, _ = c.Delete(ctx, "/registry/events/ci/", clientv3.WithPrefix())
		_, _ = c.Grant(ctx, 60)
		_, _ = c.TimeToLive(ctx, 1)
		_, _ = pb.NewAuthClient(s.conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: "a", Password: "b"})
		if stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(ctx); err == nil {
			for range 7 {
				_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 1})
				_, _ = stream.Recv()
			}
		}
	}, "--by=namespace")
	want := map[string]topRow{
		"events ci": {Writes: 2, Deleted: 50}, "(leases) LeaseGrant": {Writes: 1}, "(leases) LeaseKeepAlive": {Writes: 7},
		"(leases) LeaseTimeToLive": {Reads: 1}, "(logins) Authenticate": {Reads: 1},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("top shows %+v", got)
	}
	if got := sum(pick(s.scrapeRows(), "ringbolt_resource_deleted_keys_total", "resource=events")); got != 50 {
		t.Errorf("the member has counted %v deleted events", got)
	}
}

func TestTopSaysWhatItLeavesOut(t *testing.T) {
	needInsight(t)
	s, _ := leader(t, runCluster(t, newCluster(t, 2)))
	go func() {
		for i := 0; t.Context().Err() == nil; i++ {
			_, _ = pb.NewKVClient(s.conn).Range(t.Context(), &pb.RangeRequest{Key: fmt.Append(nil, i), Serializable: true})
		}
	}()
	got := insightOf[struct {
		Rows  []topRow
		Total topRow
	}](s, "top", "--once", "--by=key", "--limit=1")
	if len(got.Rows) != 1 || got.Total.Reads <= got.Rows[0].Reads {
		t.Errorf("top shows %+v", got)
	}
	for flag, isHinted := range map[string]bool{"--cluster=false": true, "--cluster": false} {
		said, err := s.insight("top", "--once", flag).CombinedOutput()
		if err != nil || !bytes.Contains(said, []byte("(total)")) || bytes.Contains(said, []byte("1 of 2 members")) != isHinted {
			t.Errorf("top %s: %v: %s", flag, err, said)
		}
	}
}

func TestTopRestoresTheTerminal(t *testing.T) {
	needInsight(t)
	s := start(t)
	for _, signal := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM} {
		screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
		must(t, err)
		defer screen.Close()
		must(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
		number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
		must(t, err)
		terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
		must(t, err)
		top := s.insight("top")
		top.Stdin, top.Stdout, top.Env = terminal, terminal, []string{"TERM=xterm"}
		top.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
		must(t, top.Start())
		must(t, terminal.Close())
		shown := bufio.NewReader(screen)
		_, err = shown.ReadString('q') // Of "q quit".
		must(t, err)
		must(t, top.Process.Signal(signal))
		rest, _ := io.ReadAll(shown) // A terminal without processes ends with an error.
		_ = top.Wait()
		mode, err := unix.IoctlGetTermios(int(screen.Fd()), unix.TCGETS)
		must(t, err)
		if mode.Lflag&unix.ECHO == 0 || !bytes.HasSuffix(rest, []byte("\x1b[?1049l")) || top.ProcessState.ExitCode() != 128+int(signal) {
			t.Errorf("%v: %v, with the modes %x, after %q", signal, top.ProcessState, mode.Lflag, rest)
		}
	}
}

func TestInsightWithoutQuorum(t *testing.T) {
	needInsight(t)
	members := runCluster(t, newCluster(t, 2))
	s, _ := leader(t, members)
	for _, other := range members {
		if other != s {
			defer other.freeze()()
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 600*time.Millisecond)
	defer cancel()
	_, err := pb.NewKVClient(s.conn).Put(ctx, &pb.PutRequest{Key: []byte("abandoned")})
	eventually(t, func() error {
		said, _ := s.insight("slow", "--cluster").Output() // It fails for the other member.
		if !regexp.MustCompile(`failed .* Put .*abandoned`).Match(said) {
			return fmt.Errorf("after %v: %s", err, said)
		}
		return nil
	})
	if said, _ := s.insight("top", "--cluster", "--once").Output(); !bytes.Contains(said, []byte("RESOURCE")) {
		t.Errorf("top shows %q", said)
	}
}

func TestSlowSortsAndFits(t *testing.T) {
	needInsight(t)
	s := start(t, "--warning-unary-request-duration=1ns")
	long := strings.Repeat("k", 300)
	s.call("Put", fmt.Sprintf(`key:%q value:%q`, long, strings.Repeat("v", 5000)))
	s.call("Range", fmt.Sprintf(`key:%q`, long))
	s.call("Range", `key:"newest"`)
	type call struct {
		Request string
		Seconds float64
		Bytes   int `json:"response_bytes"`
	}
	if got := insightOf[[]call](s, "slow", "--limit=1"); len(got) != 1 || !strings.Contains(got[0].Request, "newest") {
		t.Errorf("the newest call is %+v", got)
	}
	if got := insightOf[[]call](s, "slow", "--limit=1", "--sort=answer"); len(got) != 1 || got[0].Bytes < 5000 {
		t.Errorf("the largest answer is %+v", got)
	}
	bySeconds := func(a, b call) int { return cmp.Compare(b.Seconds, a.Seconds) }
	if got := insightOf[[]call](s, "slow", "--sort=took"); len(got) < 3 || !slices.IsSortedFunc(got, bySeconds) {
		t.Errorf("the slowest calls are %+v", got)
	}
	narrow, _ := s.insight("slow", "--width=70").Output()
	whole, _ := s.insight("slow").Output()
	if regexp.MustCompile(`.{71}`).Match(narrow) || !bytes.Contains(narrow, []byte("newest")) || !bytes.Contains(whole, []byte(long)) {
		t.Errorf("slow shows\n%s\nand\n%s", narrow, whole)
	}
}

func TestResourceLabelsAreBounded(t *testing.T) {
	needInsight(t)
	s := start(t)
	for i := range 400 {
		s.call("Range", fmt.Sprintf(`key:"/registry/r\n\"\\\xff%d/a"`, i))
	}
	rows := pick(s.scrapeRows(), "ringbolt_resource_reads_total")
	if len(rows) > 257 || sum(rows) != 400 || len(pick(rows, rows[0].name, "resource=other")) != 1 {
		t.Errorf("%d rows count %v reads", len(rows), sum(rows))
	}
}

// TestDu compares with a scan of all keys, while checkpoints come and go and under NOSPACE.
func TestDu(t *testing.T) {
	needInsight(t)
	for _, shards := range []string{"--shards=1", "--shards=4"} {
		t.Run(shards, func(t *testing.T) {
			s := start(t, shards, "--checkpoint-records=700")
			c := s.client()
			compare := func(words ...string) {
				type usage struct {
					Rows        []usageRow
					Keys, Bytes int
				}
				words = append([]string{"du", "--limit=1000"}, words...)
				got, want := insightOf[usage](s, words...), insightOf[usage](s, append(words, "--scan")...)
				if !reflect.DeepEqual(got, want) || got.Keys == 0 {
					t.Fatalf("%q shows\n%+v\nand a scan\n%+v", words, got, want)
				}
			}
			for range 8 {
				for range 5 {
					var puts []clientv3.Op
					for _, name := range rand.Perm(1500)[:100] {
						key := fmt.Sprintf("/registry/r%d/%s%d", name%3, []string{"", "a/", "a-b/", "big/", "big/"}[name%5], name)
						puts = append(puts, clientv3.OpPut(key, strings.Repeat("v", rand.IntN(3000))))
					}
					_, err := c.Txn(t.Context()).Then(puts...).Commit()
					must(t, err)
				}
				_, err := c.Delete(t.Context(), fmt.Sprint("/registry/r1/big/", rand.IntN(10)), clientv3.WithPrefix())
				must(t, err)
				compare("/registry/", "--depth=2")
				compare("--depth=2")
			}
			s.call("Alarm", fmt.Sprintf(`action:ACTIVATE memberID:%d alarm:NOSPACE`, s.member.ID))
			await(t, s, "Put", `key:"a"`, `ResourceExhausted: etcdserver: mvcc: database space exceeded`)
			compare("/registry/r1", "--depth=3")
			compare("--largest=5")
		})
	}
}

func TestInsightNeedsRootAndShowsNoValue(t *testing.T) {
	needInsight(t)
	s := start(t, "--bcrypt-cost=4", "--warning-unary-request-duration=1ns")
	enableUsers(t, s)[1].call("Put", `key:"k1\x1b[2J/a" value:"confidential"`)
	for _, words := range [][]string{{"top", "--once", "--interval=100ms"}, {"du"}, {"slow"}} {
		said, err := s.insight(append(words, "--user=half:secret")...).CombinedOutput()
		if err == nil || !bytes.Contains(said, []byte("permission denied")) {
			t.Errorf("%q without root: %v: %s", words, err, said)
		}
		said, err = s.insight(append(words, "--user=root:secret")...).CombinedOutput()
		text, shown := string(said), map[string]string{"top": "RESOURCE", "du": `k1\x1b[2J/`, "slow": "half"}[words[0]]
		if err != nil || !strings.Contains(text, shown) || strings.Contains(text, "\x1b") ||
			strings.Contains(text, "confidential") || strings.Contains(text, "secret") {
			t.Errorf("%q: %v: %s", words, err, said)
		}
	}
}

func TestInsightOfEtcd(t *testing.T) {
	needInsight(t)
	reference, err := filepath.Abs(envOr("ETCD_BIN", "bin/etcd"))
	must(t, err)
	if _, err := os.Stat(reference); err != nil {
		notChecked(t, "there is no etcd: ", err)
	}
	t.Parallel()
	s := startBinary(t, reference)
	got := topDuring(s, func() {
		var writers sync.WaitGroup
		for i := range 20 {
			writers.Go(func() { s.call("Put", fmt.Sprintf(`key:"/registry/events/ci/%d"`, i)) })
		}
		writers.Wait()
		time.Sleep(time.Second)
	}, "--by=namespace")
	if !reflect.DeepEqual(got, map[string]topRow{"events ci": {Writes: 20}}) {
		t.Errorf("top shows %+v", got)
	}
	if got := insightOf[struct{ Rows []usageRow }](s, "du", "/registry/").Rows; len(got) != 1 || got[0].Keys != 20 {
		t.Errorf("du shows %+v", got)
	}
	if said, err := s.insight("slow").CombinedOutput(); err == nil || !bytes.Contains(said, []byte("search its log")) {
		t.Errorf("slow: %v: %s", err, said)
	}
}
