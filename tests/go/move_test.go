package contract

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var etcdFolders = flag.String("move.etcds", "bin", "folders with etcd and etcdutl, separated by commas")

// eachEtcd runs a test with each folder of etcd's programs, and their version such as 3.7.
func eachEtcd(t *testing.T, test func(t *testing.T, folder, version string)) {
	t.Helper()
	t.Parallel()
	for name := range strings.SplitSeq(*etcdFolders, ",") {
		folder, err := filepath.Abs(name)
		must(t, err)
		said, err := exec.Command(filepath.Join(folder, "etcdutl"), "version").Output()
		if err != nil || judge == "etcd" {
			notChecked(t, "this needs ringbolt to judge, and etcd's programs beside it: ", err)
		}
		version := strings.Fields(string(said))[2][:len("3.7")]
		t.Run(version, func(t *testing.T) { test(t, folder, version) })
	}
}

// TestMoveBack follows the steps that `ctl move-back` prints, from three Ringbolts to three etcds.
func TestMoveBack(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := runCluster(t, newCluster(t, 3))
		_, followers := leader(t, members)
		s, file := followers[0], filepath.Join(t.TempDir(), "back.db")
		fillWithUsers(t, s.client())
		backup := s.save()
		before := inventory(t, s)
		steps := moveBack(t, s, "", "--to", version, file)
		moveBack(t, s, "it is Ringbolt", "--verify", file)
		if said, err := restoreAsPrinted(s, steps, folder).CombinedOutput(); !strings.Contains(string(said), "a server runs") {
			t.Fatalf("a restore beside the server: %v: %s", err, said)
		}
		for _, s := range members {
			s.kill()
		}
		for _, s := range members {
			succeed(t, restoreAsPrinted(s, steps, folder))
			if said, err := restoreAsPrinted(s, steps, folder).CombinedOutput(); !strings.Contains(string(said), "nothing was changed") {
				t.Fatalf("a second restore: %v: %s", err, said)
			}
			s.path = filepath.Join(folder, "etcd")
		}
		for _, s := range runCluster(t, members) {
			sameInventory(t, s, before)
		}
		if said := moveBack(t, s, "", "--verify", file); strings.Count(said, "the snapshot's hash") != 3 {
			t.Errorf("the proof says %s", said)
		}
		moveBack(t, s, "another move back", "--verify", file, "--expect-checksum=1")
		written, err := s.client().Put(s.context(), "later", "")
		must(t, err)
		_, err = s.client().Compact(s.context(), written.Header.Revision)
		must(t, err)
		if said := moveBack(t, s, "", "--verify", file); strings.Count(said, "the cluster ID of this restore") != 3 {
			t.Errorf("after a compaction the proof says %s", said)
		}
		goesOn(t, s)

		// An ordinary backup does as well.
		alone := newServer(t, filepath.Join(folder, "etcd"), "alone", nil)
		alone.cluster = "alone=http://" + alone.peer
		restoreWithEtcd(t, folder, backup, alone)
		alone.run()
		t.Cleanup(alone.kill)
		sameInventory(t, alone, before)
		goesOn(t, alone)
	})
}

func TestMoveBackRefusesTheDataOfACorruptMember(t *testing.T) {
	if judge == "etcd" {
		notChecked(t, "etcd has no move-back")
	}
	members, file := runCluster(t, newCluster(t, 3)), filepath.Join(t.TempDir(), "back.db")
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: members[0].member.ID, Alarm: pb.AlarmType_CORRUPT}
	_, err := pb.NewMaintenanceClient(members[0].conn).Alarm(members[0].context(), alarm)
	must(t, err)
	moveBack(t, members[0], "CORRUPT names this member", "--to=3.6", file)
	if steps := moveBack(t, members[1], "", "--to=3.6", file); !strings.Contains(steps, "has the alarm CORRUPT") {
		t.Errorf("the steps do not name the alarm:\n%s", steps)
	}
}

// TestMoveBackStopsChanges: after the snapshot nothing changes, whatever restarts or is disarmed.
func TestMoveBackStopsChanges(t *testing.T) {
	if judge == "etcd" {
		notChecked(t, "etcd has no move-back")
	}
	members := runCluster(t, newCluster(t, 3))
	s, file := members[0], filepath.Join(t.TempDir(), "back.db")
	ctx := context.Background()
	put := func() error {
		_, err := pb.NewKVClient(s.conn).Put(s.context(), &pb.PutRequest{Key: []byte("k")})
		return err
	}
	moveBack(t, s, "--to must name", file)
	moveBack(t, s, "takes writes again", "--to=3.6", filepath.Join(file, "no folder", "back.db"))
	must(t, put())
	moveBack(t, s, "", "--to=3.6", file)
	// A later failure does not undo that.
	moveBack(t, s, "may be stopped", "--to=3.6", filepath.Join(file, "no folder", "back.db"))

	for _, s := range members {
		s.kill()
	}
	leader(t, runCluster(t, members[:2]))
	c := s.client()
	_, err := c.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	must(t, err)
	_, granted := c.Grant(ctx, 60)
	_, userAdded := c.UserAdd(ctx, "late", "secret")
	_, memberRemoved := c.MemberRemove(ctx, members[2].member.ID)
	for i, err := range []error{put(), granted, userAdded, memberRemoved} {
		if err == nil || !strings.Contains(err.Error(), "corrupt cluster") {
			t.Errorf("change %d: %v", i, err)
		}
	}
	succeed(t, exec.Command(executable, "ctl", "--endpoints", s.address, "endpoint", "health"))
	if status, err := c.Status(ctx, s.address); err != nil || len(status.Errors) > 0 {
		t.Errorf("the status is %v: %v", status, err)
	}

	moveBack(t, s, fmt.Sprintf("%x", members[2].member.ID), "--cancel")
	moveBack(t, s, "", "--cancel", "--force")
	must(t, put())
}

// TestRestoredByEtcd starts one member, and three, on directories that etcd's etcdutl has restored.
func TestRestoredByEtcd(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		members := newCluster(t, 3)
		etcd := startBinary(t, filepath.Join(folder, "etcd"))
		fillWithUsers(t, etcd.client())
		before, backup := inventory(t, etcd), filepath.Join(t.TempDir(), "backup.db")
		save(t, etcd.client(), backup)
		for _, s := range members {
			restoreWithEtcd(t, folder, backup, s, "--initial-cluster-token=other")
		}
		for _, s := range runCluster(t, members) {
			sameInventory(t, s, before)
		}
		goesOn(t, members[0])

		alone := newServer(t, executable, "alone", []string{"--wal-dir=" + filepath.Join(t.TempDir(), "log")})
		alone.cluster = "alone=http://" + alone.peer
		restoreWithEtcd(t, folder, backup, alone, alone.flags...)
		for range 2 {
			alone.run()
			sameInventory(t, alone, before)
			alone.kill()
		}
		refuses(t, filepath.Join(folder, "etcd"), alone, "")

		// Once an etcd has served on it, it holds more than a backup.
		must(t, os.RemoveAll(alone.data()))
		alone.path, alone.flags = filepath.Join(folder, "etcd"), nil
		restoreWithEtcd(t, folder, backup, alone)
		alone.run()
		refuses(t, executable, alone, "a process uses it")
		alone.kill()
		refuses(t, executable, alone, "is the data directory of an etcd")
		alone.run()
		alone.kill()
		alone.path, alone.flags = executable, []string{"--take-over"}
		alone.run()
		sameInventory(t, alone, before)
		alone.kill()
	})
}

func (s *server) data() string { return filepath.Join(s.dir, "data") }

// moveBack runs the command, and returns its output. It has to fail with refusal, unless that is empty.
func moveBack(t *testing.T, s *server, refusal string, words ...string) string {
	t.Helper()
	said, err := exec.Command(executable, append([]string{"ctl", "--endpoints", s.address, "move-back"}, words...)...).CombinedOutput()
	if (err == nil) != (refusal == "") || !strings.Contains(string(said), refusal) {
		t.Fatalf("move-back %q: %v: %s", words, err, said)
	}
	return string(said)
}

// restoreAsPrinted is a member's command in the steps of move-back. The folder has etcd's programs.
func restoreAsPrinted(s *server, steps, folder string) *exec.Cmd {
	tools := s.t.TempDir()
	must(s.t, os.Symlink(executable, filepath.Join(tools, "ringbolt")))
	restore := exec.Command("/bin/sh", "-c", regexp.MustCompile(".*--name "+s.name+" .*").FindString(steps))
	restore.Env = []string{"PATH=" + tools + ":" + folder}
	return restore
}

func succeed(t *testing.T, command *exec.Cmd) {
	t.Helper()
	if said, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v: %s", command, err, said)
	}
}

// refuses starts a program with the flags of a server. It has to end, and to say why.
func refuses(t *testing.T, path string, s *server, why string) {
	t.Helper()
	said, err := exec.CommandContext(s.context(), path, s.arguments()...).CombinedOutput()
	if exit, ok := err.(*exec.ExitError); !ok || exit.ExitCode() <= 0 || !strings.Contains(string(said), why) {
		t.Errorf("%s: %v: %.2000s", path, err, said)
	}
}

func restoreWithEtcd(t *testing.T, folder, backup string, s *server, flags ...string) {
	t.Helper()
	words := []string{"snapshot", "restore", backup, "--data-dir", s.data(), "--name", s.name,
		"--initial-cluster", s.cluster, "--initial-advertise-peer-urls", "http://" + s.peer}
	succeed(t, exec.Command(filepath.Join(folder, "etcdutl"), append(words, flags...)...))
}

func fillWithUsers(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx := context.Background()
	fill(t, c)
	_, err := c.RoleAdd(ctx, "root")
	must(t, err)
	_, err = c.UserAdd(ctx, "root", "secret")
	must(t, err)
	_, err = c.UserGrantRole(ctx, "root", "root")
	must(t, err)
}

// inventory is what has to survive a move: revision, hash, leases, users and alarms.
func inventory(t *testing.T, s *server) string {
	t.Helper()
	ctx, c := context.Background(), s.client()
	all, err := c.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithCountOnly())
	must(t, err)
	hash, err := c.HashKV(ctx, s.address, 0)
	must(t, err)
	root, err := c.UserGet(ctx, "root")
	must(t, err)
	alarms, err := c.AlarmList(ctx)
	must(t, err)
	text := fmt.Sprintln(all.Header.Revision, all.Count, hash.Hash, hash.CompactRevision, root.Roles, alarms.Alarms)
	for id := clientv3.LeaseID(1); id <= 9; id++ {
		lease, err := c.TimeToLive(ctx, id, clientv3.WithAttachedKeys())
		must(t, err)
		slices.SortFunc(lease.Keys, bytes.Compare)
		text += fmt.Sprintf("lease %d of %d s: %q\n", id, lease.GrantedTTL, lease.Keys)
	}
	return text
}

func sameInventory(t *testing.T, s *server, want string) {
	t.Helper()
	if got := inventory(t, s); got != want {
		t.Fatalf("%s holds\n%s\nand not\n%s", s.name, got, want)
	}
}

// goesOn: the server takes a write, and knows the password.
func goesOn(t *testing.T, s *server) {
	t.Helper()
	ctx, c := context.Background(), s.client()
	_, err := c.Put(ctx, "after", "the move")
	must(t, err)
	_, err = c.AuthEnable(ctx)
	must(t, err)
	_, err = c.Authenticate(ctx, "root", "secret")
	must(t, err)
}
