package contract

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

var moveFaults = flag.Bool("move.faults", false, "run TestLiveMoveFaults, which takes some minutes")

// liveMove moves three etcds with TLS while the ledger judges their clients.
type liveMove struct {
	*workload
	etcd string
}

func newLiveMove(t *testing.T, folder, version string, hasDisks bool) liveMove {
	etcd := filepath.Join(folder, "etcd")
	f := newFleet(t, fleetSettings{members: 3, binary: etcd, election: time.Second, runsEtcd: true})
	if hasDisks {
		if err := f.mountDisks(); err != nil {
			notChecked(t, err)
		}
	}
	f.found()
	l := liveMove{startWorkload(f, 1, 1, false), etcd}
	l.until("etcd has stored its version", func(ctx context.Context) error {
		status, err := f.machines[0].direct.Status(ctx, f.machines[0].address)
		if err == nil && (status.RaftIndex < 20 || !strings.HasPrefix(status.Version, version)) {
			return fmt.Errorf("its status is %v", status)
		}
		return err
	})
	return l
}

// restart gives a member another program, and waits until it serves.
func (l liveMove) restart(m *machine, path string, flags ...string) {
	l.stop(syscall.SIGKILL, m)
	m.path = path
	m.baseFlags = append(slices.DeleteFunc(m.baseFlags, func(flag string) bool {
		return strings.HasPrefix(flag, "--move-from")
	}), flags...)
	l.start(m)
	l.expectExit(m)
}

func (l liveMove) swap(m *machine) { l.restart(m, executable, "--move-from="+l.etcd) }

// moveCommand is `ringbolt utl move` on a member's directory.
func moveCommand(ctx context.Context, s *server, flags ...string) *exec.Cmd {
	return exec.CommandContext(ctx, executable, append([]string{"utl", "move", "--data-dir", s.data()}, flags...)...)
}

// awaitStatus waits until `utl move` prints a text.
func (l liveMove) awaitStatus(m *machine, text string) {
	l.until(m.name+" says "+text, func(ctx context.Context) error {
		if said, _ := moveCommand(ctx, m.server).CombinedOutput(); !strings.Contains(string(said), text) {
			return errors.New(string(said))
		}
		return nil
	})
}

func (s *server) hasSwitched() bool {
	_, err := os.Stat(filepath.Join(s.data(), "member", "etcd-before"))
	return err == nil
}

// end checks the history, and that no etcd starts any more.
func (l liveMove) end() {
	l.awaitServing()
	l.finish()
	for _, m := range l.machines {
		l.stop(syscall.SIGKILL, m)
		m.flags = nil
		refuses(l.t, l.etcd, m.server, "")
	}
	l.say("%s", l.summary())
}

func TestLiveMove(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		l := newLiveMove(t, folder, version, false)
		a, b, c := l.machines[0], l.machines[1], l.machines[2]
		for _, m := range []*machine{a, b} {
			l.swap(m)
			l.awaitServing()
		}
		l.awaitStatus(a, "serves; waiting for m2\n")
		if said, err := moveCommand(l.ctx, a.server, "--switch").CombinedOutput(); err == nil {
			t.Fatalf("the switch has not waited for m2: %s", said)
		}

		// etcd can be put back.
		l.restart(b, l.etcd)
		l.awaitServing()
		l.awaitStatus(b, "no move runs")
		for _, m := range []*machine{b, c} {
			l.swap(m)
			l.awaitServing()
		}

		// A new user is no entry that a member translates. So all begin again.
		l.awaitStatus(a, "all members are ready")
		_, err := a.direct.RoleAdd(l.ctx, "late")
		must(t, err)
		l.awaitStatus(a, "a change of users or roles")
		// A member that has not come to that entry yet would call the switch off.
		b.awaitLog("a change of users or roles")
		c.awaitLog("a change of users or roles")
		succeed(t, moveCommand(l.ctx, c.server, "--wait", "--switch"))
		l.awaitServing()
		_, err = b.direct.RoleGet(l.ctx, "late")
		must(t, err)

		// On our own store the flag does nothing.
		l.restart(a, executable, "--move-from=/gone")
		l.end()
	})
}

func TestLiveMoveRefusesAnotherProgram(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		etcd := filepath.Join(folder, "etcd")
		s := startBinary(t, etcd)
		storeFounding(t, version, s)
		s.flags = []string{"--move-from=" + etcd}
		refuses(t, executable, s, "a process uses it")
		s.kill()
		old := filepath.Join(s.dir, "old")
		must(t, os.WriteFile(old, []byte("#!/bin/sh\necho etcd Version: 3.4.1\n"), 0o700))
		for flags, why := range map[string]string{
			"/gone": "name the binary", executable: "it is not etcd", old: "name a binary of version " + version,
			etcd + " --force-new-cluster": "first run etcd",
		} {
			s.flags = strings.Fields("--move-from=" + flags)
			refuses(t, executable, s, why)
		}

		// The supervisor passes a signal on, and leaves nothing of its own.
		s.path, s.flags, s.runsEtcd = executable, []string{"--move-from=" + etcd, "--shards", "2"}, true
		s.run()
		succeed(t, moveCommand(s.context(), s, "--wait"))
		s.terminate(30 * time.Second)
		if left, _ := filepath.Glob(filepath.Join(s.data(), "member", "ringbolt*")); len(left) != 0 {
			t.Errorf("%v is left", left)
		}
	})
}

// moveMoments are the states of a member, by the lines with which it enters them.
var moveMoments = [][2]string{
	{"importing", "importing the snapshot of etcd"},
	{"ready", "this member is ready for the switch"},
	{"preparing", "preparing the switch"},
	{"ordered", "switching from etcd to Ringbolt"},
	{"waiting", "translated the last entries of etcd"},
	{"fencing", "fenced etcd"},
}

// TestLiveMoveFaults kills or stops each process of one member in each state, or fills its disk.
// The move has to end all the same. The operator repeats the switch only while no member has crossed.
func TestLiveMoveFaults(t *testing.T) {
	if !*moveFaults {
		notChecked(t, "tests/move runs this test")
	}
	var count atomic.Int64
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, moment := range moveMoments {
			for _, fault := range []string{
				"kill-supervisor", "kill-translator", "kill-etcd", "stop-supervisor", "stop-translator", "stop-etcd", "fill-disk",
			} {
				if strings.HasSuffix(fault, "etcd") && slices.Contains([]string{"waiting", "fencing"}, moment[0]) {
					continue // It has ended by then.
				}
				victim := count.Add(1) % 3
				t.Run(moment[0]+"-"+fault, func(t *testing.T) {
					t.Parallel()
					l := newLiveMove(t, folder, version, fault == "fill-disk")
					l.moveWithFault(l.machines[victim], moment[1], fault)
				})
			}
		}
	})
}

func (l liveMove) moveWithFault(victim *machine, moment, fault string) {
	var once sync.Once
	var pids sync.Map
	over, observe := make(chan struct{}), victim.onLine
	victim.onLine = func(text string) {
		var line struct {
			Etcd       int `json:"etcd-pid"`
			Translator int `json:"translator-pid"`
		}
		_ = json.Unmarshal([]byte(text), &line) // etcd also writes plain text.
		for name, pid := range map[string]int{"etcd": line.Etcd, "translator": line.Translator} {
			if pid != 0 {
				pids.Store(name, pid)
			}
		}
		if strings.Contains(text, moment) {
			once.Do(func() {
				pids.Store("supervisor", victim.process.Process.Pid)
				heal := l.inflict(victim, fault, &pids)
				go func() {
					defer close(over)
					heal()
				}()
			})
		}
		observe(text)
	}
	for _, m := range l.machines {
		l.swap(m)
	}
	var operator sync.Mutex
	for deadline := time.Now().Add(4 * time.Minute); ; l.sleep(200 * time.Millisecond) {
		switched := 0
		for _, m := range l.machines {
			select {
			case <-m.exited:
				l.say("%s has ended with %v, and starts again", m.name, m.process.ProcessState)
				m.process = nil
				l.swap(m)
			default:
			}
			if _, err := os.Stat(m.file("identity")); err == nil {
				switched++
			}
		}
		if switched == len(l.machines) {
			break
		} else if time.Now().After(deadline) {
			l.fail("only %d members have switched", switched)
		}
		if !slices.ContainsFunc(serversOf(l.machines), (*server).hasSwitched) && operator.TryLock() {
			go func() {
				defer operator.Unlock()
				_ = moveCommand(l.ctx, l.machines[0].server, "--switch").Run() // The loop tries again.
			}()
		}
	}
	select {
	case <-over:
	case <-time.After(time.Minute):
		l.t.Fatal("the fault was never inflicted")
	}
	// A member whose disk was full may have ended since.
	l.swap(victim)
	l.end()
}

// inflict begins a fault. The returned function waits, and ends it.
func (l liveMove) inflict(victim *machine, fault string, pids *sync.Map) (heal func()) {
	// Longer than the members wait for each other.
	const length = 5 * time.Second
	how, target, _ := strings.Cut(fault, "-")
	l.say("%s at %s", fault, victim.name)
	if how == "fill" {
		free := victim.takeFreeSpace()
		return func() { time.Sleep(length); free() }
	}
	pid, _ := pids.Load(target)
	// A process that has just ended needs no signal.
	if how == "kill" {
		_ = syscall.Kill(pid.(int), syscall.SIGKILL)
		return func() {}
	}
	_ = syscall.Kill(pid.(int), syscall.SIGSTOP)
	return func() { time.Sleep(length); _ = syscall.Kill(pid.(int), syscall.SIGCONT) }
}

func TestLiveMoveCallsOnlyItsOwnEtcd(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		etcd := filepath.Join(folder, "etcd")
		s, other := startBinary(t, etcd), startBinary(t, etcd)
		s.terminate(time.Minute)
		s.path, s.runsEtcd = executable, true
		s.flags = []string{"--move-from=" + etcd, "env:ETCDCTL_ENDPOINTS=" + other.address}
		s.run()
		s.awaitLog("unset ETCDCTL_ENDPOINTS")
	})
}
