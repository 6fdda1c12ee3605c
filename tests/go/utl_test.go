package contract

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestRestoredLogFolder starts a server with the flags of its restore, one of
// which names a folder for the log.
func TestRestoredLogFolder(t *testing.T) {
	saved := start(t)
	saved.call("Put", `key:"a" value:"1"`)
	s := newServer(t, executable, "restored", nil)
	log := filepath.Join(s.dir, "fast", "log")
	s.cluster, s.flags = "restored=http://"+s.peer, []string{"--wal-dir=" + log}
	said, err := utl("snapshot", "restore", saved.save(), "--data-dir", filepath.Join(s.dir, "data"), "--wal-dir", log,
		"--name", s.name, "--initial-cluster", s.cluster, "--initial-advertise-peer-urls", "http://"+s.peer)
	if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	s.run()
	t.Cleanup(s.kill)
	if got := s.call("Range", `key:"a"`); !strings.Contains(got, "a=1") {
		t.Error(got)
	}
	if names, err := os.ReadDir(log); err != nil || len(names) == 0 {
		t.Errorf("the log is elsewhere: %v %v", names, err)
	}
}

// TestUtl gives `ringbolt utl` and etcd's own etcdutl the same commands as
// manuals write them, each in a folder that holds a snapshot.
func TestUtl(t *testing.T) {
	t.Parallel()
	theirs, err := filepath.Abs(envOr("ETCDUTL_BIN", "bin/etcdutl"))
	must(t, err)
	if _, err := os.Stat(theirs); err != nil {
		notChecked(t, "there is no etcdutl to compare with: ", err)
	}
	ours, err := filepath.Abs(envOr("RINGBOLT_BIN", "../../target/release/ringbolt"))
	must(t, err)
	s := startBinary(t, executable)
	s.call("Put", `key:"a" value:"1"`)
	s.call("Put", `key:"b" value:"2"`)
	snapshot, err := os.ReadFile(s.save())
	must(t, err)

	programs := [][]string{{theirs}, {ours, "utl"}}
	folders := []string{t.TempDir(), t.TempDir()}
	for _, folder := range folders {
		must(t, os.WriteFile(filepath.Join(folder, "s.db"), snapshot, 0o600))
		// A copy for hashkv, since etcdutl writes to the file that it hashes.
		must(t, os.WriteFile(filepath.Join(folder, "h.db"), snapshot, 0o600))
		must(t, os.WriteFile(filepath.Join(folder, "bad.db"), snapshot[:len(snapshot)-1], 0o600))
	}
	for _, line := range []string{
		"snapshot status s.db",
		"--write-out=table snapshot status s.db",
		"-w json snapshot status s.db",
		"snapshot status s.db -wfields",
		"snap st --timeout 1s s.db",
		"snapshot status s.db -w protobuf",
		"snapshot status s.db -w nosuch",
		"snapshot status",
		"snapshot status nosuch.db",
		"snapshot status --nosuch s.db",
		"hashkv h.db",
		"hashkv --rev 2 -w json h.db",
		"hashkv",
		"snapshot restore s.db",
		"snapshot restore s.db",
		"snapshot restore s.db --name m1 --initial-cluster m1=http://127.0.0.1:1 --initial-advertise-peer-urls http://127.0.0.1:1",
		"snapshot restore s.db --data-dir=there --skip-hash-check --initial-memory-map-size 1000000",
		"snapshot restore s.db --data-dir apart --wal-dir log/apart",
		"--data-dir=bumped snapshot restore --bump-revision 1_000 --mark-compacted s.db",
		"snapshot restore s.db --data-dir half --bump-revision 1000",
		"snapshot restore bad.db --data-dir bad",
		"snapshot restore",
		"snapshot restore s.db --data-dir other --initial-cluster x=http://127.0.0.1:1",
		"defrag --data-dir there",
		"defrag",
		"defrag --data-dir nosuch",
		"migrate --data-dir there --target-version 3.7",
		"migrate --data-dir there",
		"migrate --data-dir there --target-version 3",
		"version",
		"nosuch",
		"completion",
	} {
		var said [2]string
		for i, program := range programs {
			command := exec.Command(program[0], append(program[1:], strings.Fields(line)...)...)
			command.Dir, command.Env = folders[i], []string{}
			out, _ := command.Output()
			if strings.Contains(line, "restore") || strings.Contains(line, "--data-dir") {
				// What was done each tells in words of its own.
				out = nil
			}
			// etcdutl leaves the half of a failed restore behind.
			must(t, os.RemoveAll(filepath.Join(folders[i], "bad")))
			names, err := filepath.Glob(filepath.Join(folders[i], "*"))
			must(t, err)
			for n := range names {
				names[n] = filepath.Base(names[n])
			}
			said[i] = fmt.Sprintf("%s--- exit %d, in the folder %v", out, command.ProcessState.ExitCode(), names)
		}
		if said[1] != said[0] {
			t.Errorf("etcdutl %s\n--- got\n%s\n--- want\n%s", line, said[1], said[0])
		}
	}
}
