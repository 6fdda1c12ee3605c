package contract

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"
)

var upgradeFrom = flag.String("upgrade.from", "", "the released binary for TestUpgrade; without one the test is skipped")

// upgrade moves a cluster under load between two binaries.
type upgrade struct {
	*workload
	versions map[string]string // "old" or "new", by the binary's path
}

// TestUpgrade upgrades a released cluster member by member and goes back. No request may fail.
//
// While one member differs from both others, its copies can only come from the other binary.
func TestUpgrade(t *testing.T) {
	if *upgradeFrom == "" {
		notChecked(t, "tests/upgrade runs this test")
	}
	old, err := filepath.Abs(*upgradeFrom)
	must(t, err)
	if old == executable {
		t.Fatal("the old and the new binary are the same file")
	}
	f := newFleet(t, fleetSettings{members: 3, binary: old, election: 3 * time.Second, hasShortLog: true})
	f.say("old is %s, new is %s", old, executable)
	f.found()
	u := upgrade{startWorkload(f, 1, 1, true), map[string]string{old: "old", executable: "new"}}
	a, b, c := f.machines[0], f.machines[1], f.machines[2]
	u.writeBallast(a, 2*absenceBytes) // Otherwise a wiped member gets the whole log and no copy.
	u.settle()

	u.switchTo(executable, a)
	u.copyTwice(a)
	u.switchTo(executable, b)
	u.copyTwice(c)
	u.switchTo(executable, c)

	// The new members have been among themselves now, and may have recorded things that old ones lack.
	u.goBackDuringCopy(old, a)
	u.copyTwice(a)
	u.switchTo(old, b)
	u.copyTwice(c)
	u.switchTo(old, c)

	u.finish()
	u.say("%s", u.summary())
}

// settle lets the cluster work in its present state, and compares the members.
func (u upgrade) settle() {
	u.awaitServing()
	u.sleep(2 * time.Second)
	u.compareHashes()
	u.checkWindow()
	var versions []string
	for _, m := range u.machines {
		versions = append(versions, u.versions[m.path])
	}
	u.say("  HashKV is equal on %v; %s", versions, u.summary())
}

func (u upgrade) switchTo(binary string, m *machine) {
	u.say("%s restarts as %s", m.name, u.versions[binary])
	u.stop(syscall.SIGTERM, m)
	m.path = binary
	u.start(m)
	u.settle()
}

// copyTwice makes a member copy a store after a wipe, and again after a long absence.
func (u upgrade) copyTwice(m *machine) {
	u.say("%s (%s) loses its data directory", m.name, u.versions[m.path])
	before := len(u.state(m).sources)
	u.stop(syscall.SIGTERM, m)
	u.wipe(m)
	u.start(m)
	u.settle()
	u.checkSources(m, before)

	before = len(u.state(m).sources)
	u.stayAway(m)
	u.comeBack(m)
	u.checkSources(m, before)
}

// stayAway stops a member and lets the others write more than their logs hold.
func (u upgrade) stayAway(m *machine) {
	u.say("%s (%s) misses %d MiB", m.name, u.versions[m.path], 2*absenceBytes>>20)
	u.stop(syscall.SIGTERM, m)
	u.writeBallast(u.except(m)[0], 2*absenceBytes)
}

// comeBack starts a member that is far behind. The old binary serves for a moment before it restarts
// for its copy, and drops the requests of that moment. So clients avoid it until it has caught up.
func (u upgrade) comeBack(m *machine) {
	if u.versions[m.path] == "old" {
		u.sendClientsTo(u.except(m))
	}
	u.start(m)
	u.awaitServing()
	u.sendClientsTo(u.machines)
	u.settle()
}

// sendClientsTo tells all clients to use these members.
func (u upgrade) sendClientsTo(machines []*machine) {
	var addresses []string
	for _, m := range machines {
		addresses = append(addresses, m.address)
	}
	for _, c := range u.callers {
		c.client.SetEndpoints(addresses...)
	}
}

// checkSources demands that the member has logged a further copy, and only from the other binary.
func (u upgrade) checkSources(m *machine, before int) {
	sources := u.state(m).sources[before:]
	if len(sources) == 0 {
		u.t.Fatalf("%s serves without a copy: its log has no new line `applied snapshot`", m.name)
	}
	for _, source := range sources {
		id, _ := strconv.ParseUint(source, 16, 64)
		i := slices.IndexFunc(u.machines, func(other *machine) bool { return u.idOf(other) == id })
		if i < 0 || u.machines[i].path == m.path {
			u.t.Fatalf("%s names the source %q in `remote-peer-id`, which is no member with the other binary", m.name, source)
		}
		u.say("  %s (%s) has copied from %s (%s)", m.name, u.versions[m.path], u.machines[i].name, u.versions[u.machines[i].path])
	}
}

// goBackDuringCopy starts the old binary on a directory in which the new one has left half a copy.
func (u upgrade) goBackDuringCopy(old string, m *machine) {
	before := len(u.state(m).sources)
	u.stayAway(m)
	// The ballast alone takes 16 s at this rate.
	u.wires.inflict(linkFault{hits: around(m.server), rate: 1 << 20})
	u.start(m)
	u.until(m.name+" has copied some pages", func(context.Context) error {
		folders, err := filepath.Glob(m.file("copy-*"))
		if err != nil || !u.state(m).copying {
			return errors.Join(err, errors.New("its log shows no copy"))
		}
		if !slices.ContainsFunc(folders, func(folder string) bool { return allocatedMiB(folder) >= 2 }) {
			return fmt.Errorf("the folders %v hold less than 2 MiB", folders)
		}
		return nil
	})
	u.say("%s restarts as old in the middle of its copy", m.name)
	u.stop(syscall.SIGTERM, m)
	if len(u.state(m).sources) != before {
		u.t.Fatalf("%s has ended its copy before the signal", m.name)
	}
	u.wires.heal(true)
	m.path = old
	u.comeBack(m)
	u.checkSources(m, before)
}
