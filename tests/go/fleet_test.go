package contract

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// recoveryMax is the time that the cluster gets for any one step of a recovery.
const recoveryMax = 90 * time.Second

// fleet is the cluster of a long test. Its members use TLS at both ports and reach each other
// through wires. Their logs and data stay in a folder if the test fails.
type fleet struct {
	t        *testing.T
	ctx      context.Context // ends with the first failure
	cancel   context.CancelFunc
	began    time.Time
	folder   string
	machines []*machine
	wires    *wires
	settings fleetSettings

	mutex sync.Mutex // guards the machines' states
}

type fleetSettings struct {
	members  int
	binary   string
	election time.Duration
	// With a short log, members hold 16 MiB of it, so that an absent member soon needs a copy.
	hasShortLog bool
	// In a live move, members are several processes. No wires can tell which member dials.
	runsEtcd bool
}

// machine is the place of one member. A replacement takes over its addresses.
type machine struct {
	*server
	direct    *clientv3.Client // knows only this member
	peerURL   string
	baseFlags []string
	logFile   *os.File
	machineState
}

type machineState struct {
	running    *exec.Cmd // the process whose exit would be a failure
	listens    bool      // the process has opened its peer port
	impaired   bool      // a fault is under way
	recovering bool      // it has lost data or is far behind, and does not serve yet
	damaged    bool      // a damaged page is not repaired yet
	copying    bool      // its log says so
	sources    []string  // the member IDs from which it has copied stores
}

func newFleet(t *testing.T, settings fleetSettings) *fleet {
	folder, err := os.MkdirTemp("", "ringbolt-"+strings.ReplaceAll(t.Name(), "/", "-")+"-")
	must(t, err)
	f := &fleet{t: t, began: time.Now(), folder: folder, settings: settings}
	f.ctx, f.cancel = signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	t.Cleanup(func() {
		f.cancel()
		if t.Failed() {
			fmt.Println("logs and data are in", folder)
		} else {
			must(t, os.RemoveAll(folder))
		}
	})
	secured, config := newAuthority(t).shared(folder)
	var servers []*server
	for i := range settings.members {
		s := newServer(t, settings.binary, fmt.Sprint("m", i), slices.Clone(secured))
		s.tls, s.dir, s.runsEtcd = config, filepath.Join(folder, s.name), settings.runsEtcd
		must(t, os.Mkdir(s.dir, 0o700))
		servers = append(servers, s)
	}
	if settings.runsEtcd {
		advertise(servers, func(s *server) string { return "https://" + s.peer })
	} else {
		f.wires = newWires(t, servers)
	}
	for i, s := range servers {
		m := &machine{server: s, direct: eagerClient(t, s), baseFlags: s.flags}
		_, m.peerURL, _ = strings.Cut(strings.Split(s.cluster, ",")[i], "=")
		m.logFile, err = os.Create(s.dir + ".log")
		must(t, err)
		t.Cleanup(func() { _ = m.logFile.Close() })
		s.onLine = func(line string) { f.observe(m, line) }
		f.machines = append(f.machines, m)
	}
	return f
}

// found starts all members for the first time.
func (f *fleet) found() {
	f.t.Cleanup(func() { f.stop(syscall.SIGKILL, f.machines...) })
	f.start(f.machines...)
	f.awaitServing()
}

func (f *fleet) now() time.Duration { return time.Since(f.began) }

// say prints a line of progress and returns it. The time of day is that of the members' logs.
func (f *fleet) say(format string, values ...any) string {
	line := fmt.Sprintf("%s %6.1f s  ", time.Now().UTC().Format("15:04:05.000"), f.now().Seconds()) + fmt.Sprintf(format, values...)
	fmt.Println(line)
	return line
}

// fail ends the test. Any goroutine may call it. Only the first failure is reported.
func (f *fleet) fail(format string, values ...any) {
	if f.ctx.Err() == nil {
		f.t.Errorf("at %.1f s: %s", f.now().Seconds(), fmt.Sprintf(format, values...))
		f.cancel()
	}
}

func (f *fleet) locked(do func()) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	do()
}

func (f *fleet) state(m *machine) (state machineState) {
	f.locked(func() { state = m.machineState })
	return state
}

// pause waits, and returns false if the context has ended.
func pause(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(length):
	}
	return ctx.Err() == nil
}

// sleep waits, and leaves the test after a failure. Only the test's own goroutine may call it.
func (f *fleet) sleep(length time.Duration) {
	if !pause(f.ctx, length) {
		if !f.t.Failed() {
			f.t.Error("interrupted")
		}
		f.t.FailNow()
	}
}

// until repeats an attempt until it succeeds. Only the test's own goroutine may call it.
func (f *fleet) until(goal string, attempt func(context.Context) error) {
	for deadline := time.Now().Add(recoveryMax); ; f.sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(f.ctx, 15*time.Second)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			f.fail("waited %v until %s: %v", recoveryMax, goal, err)
		}
	}
}

// observe saves a line of a member's log and follows its copies.
func (f *fleet) observe(m *machine, text string) {
	fmt.Fprintln(m.logFile, text)
	var line struct {
		Level  string `json:"level"`
		Caller string `json:"caller"`
		Msg    string `json:"msg"`
		Source string `json:"remote-peer-id"`
	}
	if json.Unmarshal([]byte(text), &line) != nil && !m.runsEtcd {
		f.fail("%s wrote a line that is no JSON, as a panic does: %s", m.name, text)
	} else if line.Level == "panic" && strings.Contains(line.Caller, ".rs:") {
		f.fail("%s has panicked: %s", m.name, text)
	} else if disagreement.MatchString(line.Msg) {
		f.fail("%s raises a false alarm: %s", m.name, text)
	}
	f.locked(func() {
		switch line.Msg {
		case "copying the store of another member":
			m.copying = true
		case "applied snapshot":
			m.sources = append(m.sources, line.Source)
		case "ready to serve client requests":
			m.copying = false
		}
	})
}

// disagreement matches what a member logs if it takes its log or its state for different from another one.
var disagreement = regexp.MustCompile(`has forked|the audit has found|contradicts this member|does not fit this member's data`)

// memtableBytes is small, so that checkpoints are frequent and memory soon reaches its plateau.
func (s fleetSettings) memtableBytes() int64 {
	if s.hasShortLog {
		return 16 << 20
	}
	return 64 << 20
}

const pageCacheBytes = 16 << 20

func (f *fleet) flagsOf(m *machine) []string {
	flags := append(slices.Clone(m.baseFlags),
		fmt.Sprint("--election-timeout=", f.settings.election.Milliseconds()),
		fmt.Sprint("--heartbeat-interval=", f.settings.election.Milliseconds()/10))
	help, err := exec.Command(m.path, "--help").CombinedOutput()
	must(f.t, err)
	if strings.Contains(string(help), "--memtable-bytes") {
		flags = append(flags, fmt.Sprint("--memtable-bytes=", f.settings.memtableBytes()),
			fmt.Sprint("--page-cache-bytes=", pageCacheBytes))
	}
	if strings.Contains(string(help), "--audit-interval") {
		flags = append(flags, "--audit-interval=1s")
	}
	if f.settings.hasShortLog && strings.Contains(string(help), "--log-retention-bytes") {
		flags = append(flags, fmt.Sprint("--log-retention-bytes=", 16<<20))
	}
	return flags
}

// start launches members without waiting for them. A member that has to ask for its cluster exits
// if no other one answers, as an etcd does. So it starts last, when another one listens.
func (f *fleet) start(machines ...*machine) {
	var others, joiners []*machine
	for _, m := range machines {
		f.locked(func() { m.listens, m.copying = false, false })
		_, err := os.Stat(m.file("identity"))
		if err != nil && slices.Contains(m.baseFlags, "--initial-cluster-state=existing") {
			joiners = append(joiners, m)
		} else {
			others = append(others, m)
		}
	}
	f.launch(others)
	listens := func(m *machine) bool { return f.state(m).listens }
	for tries := 0; len(joiners) > 0 && len(others) > 0 && tries < 100 && !slices.ContainsFunc(others, listens); tries++ {
		time.Sleep(100 * time.Millisecond)
	}
	f.launch(joiners)
}

func (f *fleet) launch(machines []*machine) {
	for _, m := range machines {
		m.flags = f.flagsOf(m)
		if f.wires == nil {
			m.launch()
		} else {
			f.wires.launch(m.server)
		}
		f.locked(func() { m.running = m.process })
		go f.supervise(m, m.process, m.exited)
	}
}

// supervise notes when a process opens its peer port, and fails the test if it exits by itself.
func (f *fleet) supervise(m *machine, process *exec.Cmd, exited chan struct{}) {
	for poll := time.Tick(100 * time.Millisecond); ; {
		select {
		case <-poll:
			if conn, err := net.Dial("tcp", m.peer); err == nil {
				_ = conn.Close()
				f.locked(func() { m.listens = true })
				poll = nil
			}
		case <-exited:
			if f.state(m).running == process {
				f.fail("%s ended unexpectedly: %v", m.name, process.ProcessState)
			}
			return
		}
	}
}

// stop sends a signal to all these members at once, and waits until they have ended.
func (f *fleet) stop(how syscall.Signal, machines ...*machine) {
	for _, m := range machines {
		if m.process != nil {
			f.expectExit(m)
			_ = m.process.Process.Signal(how) // The process may have ended already.
		}
	}
	for _, m := range machines {
		if m.process == nil {
			continue
		}
		select {
		case <-m.exited:
			status := m.process.ProcessState.Sys().(syscall.WaitStatus)
			if status.Signal() != how && status.ExitStatus() != 0 {
				f.fail("%s got the signal %q and ended with %v", m.name, how, m.process.ProcessState)
			}
		case <-time.After(30 * time.Second):
			f.fail("%s still runs 30 s after the signal %q", m.name, how)
		}
		m.kill()
		m.process = nil
	}
}

// expectExit lets the member's present process end without a failure.
func (f *fleet) expectExit(m *machine) { f.locked(func() { m.running = nil }) }

// file returns a path in the member's data directory.
func (m *machine) file(name string) string { return filepath.Join(m.dir, "data", "ringbolt", name) }

// wipe deletes the data directory of a member that does not run.
func (f *fleet) wipe(m *machine) {
	f.locked(func() { m.recovering = true })
	must(f.t, os.RemoveAll(filepath.Join(m.dir, "data")))
}

// awaitIdentities waits until every member knows its cluster. Like etcd, one that joins with an empty
// directory exits if it reaches no other member.
func (f *fleet) awaitIdentities() {
	for _, m := range f.machines {
		f.until(m.name+" has joined", func(context.Context) error {
			_, err := os.Stat(m.file("identity"))
			return err
		})
	}
}

// awaitServing waits until every member answers a linearizable read and has its vote.
func (f *fleet) awaitServing() {
	for _, m := range f.machines {
		f.until(m.name+" serves", func(ctx context.Context) error {
			if f.state(m).damaged {
				return errors.New("its damaged page is not repaired")
			}
			ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
			defer cancel()
			if _, err := m.direct.Get(ctx, "serves"); err != nil {
				return err
			}
			if _, err := os.Stat(m.file("lost")); !errors.Is(err, fs.ErrNotExist) {
				return errors.New("it still counts as lost")
			}
			return nil
		})
		f.locked(func() { m.recovering, m.copying = false, false })
	}
}

// idOf asks a member for its ID.
func (f *fleet) idOf(m *machine) (id uint64) {
	f.until(m.name+" tells its ID", func(ctx context.Context) error {
		got, err := m.direct.Get(ctx, "serves", clientv3.WithSerializable())
		if err == nil {
			id = got.Header.MemberId
		}
		return err
	})
	return id
}

// except returns all other machines.
func (f *fleet) except(machines ...*machine) []*machine {
	return slices.DeleteFunc(slices.Clone(f.machines), func(m *machine) bool { return slices.Contains(machines, m) })
}

func serversOf(machines []*machine) (servers []*server) {
	for _, m := range machines {
		servers = append(servers, m.server)
	}
	return servers
}

// copies counts the stores that members have copied.
func (f *fleet) copies() (count int) {
	for _, m := range f.machines {
		count += len(f.state(m).sources)
	}
	return count
}
