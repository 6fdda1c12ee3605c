package contract

// Moves of etcds with a past: other disks, restores, changed members, the v2 API, odd clients.

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// servingEtcds starts etcds that have stored their version and one key.
func servingEtcds(t *testing.T, folder, version string, count int, flags ...string) []*server {
	members := newCluster(t, count, flags...)
	for _, s := range members {
		s.path, s.runsEtcd = filepath.Join(folder, "etcd"), true
	}
	storeFounding(t, version, runCluster(t, members)...)
	_, err := members[0].client().Put(t.Context(), "k", "before")
	must(t, err)
	return members
}

// swapOne restarts an etcd under Ringbolt.
func swapOne(s *server, flags ...string) {
	s.kill()
	s.path, s.flags = executable, slices.Concat(s.flags, flags, []string{"--move-from=" + s.path})
	s.launch()
	s.awaitLog("ready to serve client requests")
}

// awaitMove waits until `utl move` prints a text.
func awaitMove(t *testing.T, s *server, text string) {
	t.Helper()
	eventually(t, func() error {
		if said, _ := moveCommand(t.Context(), s).CombinedOutput(); !strings.Contains(string(said), text) {
			return errors.New(string(said))
		}
		return nil
	})
}

// switchAll waits until all members are ready, and switches.
func switchAll(t *testing.T, s *server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	succeed(t, moveCommand(ctx, s, "--wait", "--switch"))
	s.awaitLog("took over from etcd")
}

// otherDisk is a new folder on another file system than that of the data directories.
func otherDisk(t *testing.T) string {
	var own, other syscall.Stat_t
	var space syscall.Statfs_t
	folder, err := os.MkdirTemp("/dev/shm", "move")
	t.Cleanup(func() { _ = os.RemoveAll(folder) })
	err = errors.Join(err, syscall.Stat(folder, &other), syscall.Stat(t.TempDir(), &own), syscall.Statfs(folder, &space))
	if err != nil || own.Dev == other.Dev || space.Bavail*uint64(space.Bsize) < 1<<30 {
		notChecked(t, "/dev/shm is no other file system with 1 GiB of space: ", err)
	}
	return folder
}

func TestMoveFromAnotherDisk(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, name := range []string{"wal/live", "snap/takeover"} {
			t.Run(name, func(t *testing.T) {
				s, disk := servingEtcds(t, folder, version, 1)[0], otherDisk(t)
				before, path := contents(t, s), filepath.Join(s.data(), "member", filepath.Dir(name))
				s.kill()
				succeed(t, exec.Command("mv", path, disk))
				must(t, os.Symlink(filepath.Join(disk, filepath.Dir(name)), path))
				if filepath.Base(name) == "live" {
					s.run()
					swapOne(s)
					switchAll(t, s)
				} else {
					s.path, s.flags = executable, []string{"--take-over"}
					s.run()
				}
				s.kill()
				s.flags = nil
				refuses(t, filepath.Join(folder, "etcd"), s, "")
				s.run()
				if got := contents(t, s); got != before {
					t.Errorf("it holds\n%s\nand not\n%s", got, before)
				}
			})
		}
	})
}

// A member is not ready while a step after the fence would fail.
func TestMoveIsRehearsed(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s := servingEtcds(t, folder, version, 1)[0]
		obstacle := filepath.Join(s.data(), "member", "etcd-before")
		must(t, os.WriteFile(obstacle, nil, 0o600))
		s.kill()
		s.flags = []string{"--take-over"}
		refuses(t, executable, s, "etcd's files are unchanged: "+obstacle)
		s.flags = nil
		s.run()
		swapOne(s)
		awaitMove(t, s, "cannot switch: "+obstacle)
		must(t, os.Remove(obstacle))
		switchAll(t, s)
	})
}

func TestMoveAfterRestoreWithBump(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s, backup := servingEtcds(t, folder, version, 1)[0], filepath.Join(t.TempDir(), "backup.db")
		for range 2 {
			save(t, s.client(), backup)
			s.kill()
			must(t, os.RemoveAll(s.data()))
			restoreWithEtcd(t, folder, backup, s, "--bump-revision=1000000", "--mark-compacted")
			s.run()
			put, err := s.client().Put(t.Context(), "k", "later")
			must(t, err)
			_, err = s.client().Compact(t.Context(), put.Header.Revision, clientv3.WithCompactPhysical())
			must(t, err)
		}
		swapOne(s)
		switchAll(t, s)
	})
}

// growByLearner adds a second etcd, as kubeadm does.
func growByLearner(t *testing.T, a *server) *server {
	b, c := newServer(t, a.path, "late", []string{"--initial-cluster-state=existing"}), a.client()
	added, err := c.MemberAddAsLearner(t.Context(), []string{"http://" + b.peer})
	must(t, err)
	b.cluster, b.runsEtcd = a.cluster+",late=http://"+b.peer, true
	b.run()
	t.Cleanup(b.kill)
	eventually(t, func() error { _, err := c.MemberPromote(t.Context(), added.Member.ID); return err })
	return b
}

// etcd 3.5.16 saves neither a promotion nor a new peer URL in its bolt file.
func TestMoveKeepsChangedMembers(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, way := range []string{"live", "takeover"} {
			t.Run(way, func(t *testing.T) {
				a := servingEtcds(t, folder, version, 1, "--strict-reconfig-check=false")[0]
				b := growByLearner(t, a)
				b.peer = freeAddress(t)
				_, err := a.client().MemberUpdate(t.Context(), b.member.ID, []string{"http://" + b.peer})
				must(t, err)
				b.terminate(time.Minute)
				b.run()
				eventually(t, func() error { _, err := b.client().Put(b.context(), "k", "v"); return err })
				if way == "live" {
					swapOne(a)
					swapOne(b)
					switchAll(t, a)
				} else {
					for _, s := range []*server{a, b} {
						s.terminate(time.Minute)
						s.path, s.flags = executable, append(s.flags, "--take-over")
					}
					runCluster(t, []*server{a, b})
				}
				list, err := a.client().MemberList(t.Context())
				must(t, err)
				if !slices.ContainsFunc(list.Members, func(m *pb.Member) bool {
					return m.Name == "late" && !m.IsLearner && slices.Equal(m.PeerURLs, []string{"http://" + b.peer})
				}) {
					t.Errorf("the members are %v", list.Members)
				}
			})
		}
	})
}

// An idle etcd 3.5.16 has only its log to show for a promotion.
func TestMoveRightAfterPromotion(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		a := servingEtcds(t, folder, version, 1, "--strict-reconfig-check=false")[0]
		b := growByLearner(t, a)
		swapOne(a)
		swapOne(b)
		switchAll(t, a)
	})
}

// The import makes format 2, for the previous release's sake. The leader raises it for all.
func TestMoveEndsInOneFormat(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := servingEtcds(t, folder, version, 2)
		swapOne(members[0], "--max-request-bytes=9000000")
		swapOne(members[1])
		switchAll(t, members[0])
		for _, s := range members {
			eventually(t, func() error {
				said, err := exec.Command(executable, "ctl", "--endpoints", s.address, "storage", "status").Output()
				if err != nil || !strings.HasPrefix(string(said), "Storage format 3") {
					return fmt.Errorf("%v: %s", err, said)
				}
				return nil
			})
		}
	})
}

func TestMoveRefusesV2Keys(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		if version != "3.5" {
			notChecked(t, "only etcd 3.5 has the v2 API; tests/move runs it")
		}
		s := servingEtcds(t, folder, version, 1, "env:ETCD_ENABLE_V2=true")[0]
		call := func(method string) {
			request, err := http.NewRequest(method, "http://"+s.address+"/v2/keys/flannel?value=x", nil)
			must(t, err)
			answer, err := http.DefaultClient.Do(request)
			must(t, err)
			must(t, answer.Body.Close())
		}
		call("PUT")
		moveCheck(t, s, false, `v2 API, such as "/flannel"`)
		swapOne(s)
		awaitMove(t, s, `v2 API, such as "/flannel"`)
		call("DELETE")
		switchAll(t, s)
	})
}

// The releases of etcd disagree about a transaction with a forbidden read in its other branch.
func TestMoveBesideDeniedTransactions(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		s := servingEtcds(t, folder, version, 1, "--bcrypt-cost=4")[0]
		enableUsers(t, s)
		moveCheck(t, s, false, "ETCDCTL_USER=name:password")
		swapOne(s, "env:ETCDCTL_USER=root:secret")
		awaitMove(t, s, "all members are ready")
		config := s.clientConfig()
		config.Username, config.Password = "half", "secret"
		half, err := clientv3.New(config)
		must(t, err)
		defer half.Close()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go func() {
			for pause(ctx, 50*time.Millisecond) {
				_, _ = half.Txn(ctx).Then(clientv3.OpPut("k1", "v")).Else(clientv3.OpGet("other")).Commit() // It is denied.
			}
		}()
		s.awaitLog(`a transaction of the user \"half\" on the key \"k1\"`)
		switchAll(t, s)
	})
}

// A member hangs while the others prepare, and the operator gives up.
func TestInterruptedSwitchIsCalledOff(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := servingEtcds(t, folder, version, 2)
		a, b := members[0], members[1]
		swapOne(a)
		swapOne(b)
		for round, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			awaitMove(t, a, "all members are ready")
			pids := regexp.MustCompile(`"translator-pid":(\d+)`).FindAllStringSubmatch(b.log.text(), -1)
			translator, err := strconv.Atoi(pids[len(pids)-1][1])
			must(t, err)
			suspend(t, translator)
			var said strings.Builder
			command := moveCommand(t.Context(), a, "--switch")
			command.Stderr = &said
			must(t, command.Start())
			awaitMove(t, a, "prepares the switch")
			must(t, command.Process.Signal(signal))
			if err := command.Wait(); err == nil || signal == syscall.SIGTERM && !strings.Contains(said.String(), "called off") {
				t.Errorf("the command has ended with %v: %s", err, &said)
			}
			must(t, syscall.Kill(translator, syscall.SIGCONT))
			eventually(t, func() error {
				if strings.Count(b.log.text(), "the switch is called off") <= round {
					return errors.New("the other member has not heard of it")
				}
				return nil
			})
			time.Sleep(time.Second) // The notes of that round have passed.
		}
		if a.hasSwitched() || b.hasSwitched() {
			t.Fatal("a member has switched")
		}
		switchAll(t, a)
	})
}

// moveCheck runs `utl move --check`, which has to print the texts.
func moveCheck(t *testing.T, s *server, passes bool, texts ...string) {
	t.Helper()
	said, err := moveCommand(t.Context(), s, "--check").CombinedOutput()
	if (err == nil) != passes || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(said), text) }) {
		t.Fatalf("the check has ended with %v, and has to say %q:\n%s", err, texts, said)
	}
}

func TestMoveCheck(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members := servingEtcds(t, folder, version, 3)
		s := members[0]
		picture := func() (text string) {
			must(t, filepath.WalkDir(s.data(), func(path string, entry fs.DirEntry, err error) error {
				if info, _ := entry.Info(); err == nil && entry.IsDir() {
					text += fmt.Sprintln(path, info.ModTime())
				}
				return err
			}))
			status, err := s.client().Status(t.Context(), s.address)
			must(t, err)
			return fmt.Sprint(text, status.RaftIndex)
		}
		eventually(t, func() error { _, err := s.client().Get(s.context(), "k"); return err })
		before := picture()
		moveCheck(t, s, true, "etcd "+version, "The move can begin")
		if after := picture(); after != before {
			t.Errorf("the check has changed\n%s\nto\n%s", before, after)
		}

		members[2].kill()
		must(t, os.Mkdir(filepath.Join(s.data(), "ringbolt"), 0o700))
		eventually(t, func() error { _, err := s.client().Get(s.context(), "k"); return err })
		moveCheck(t, s, false, "cannot reach "+members[2].name, "would keep Ringbolt from starting")
		if version == "3.5" {
			s.kill()
			s.flags = []string{"--enable-v2=false", "--proxy", "off"}
			s.run()
			moveCheck(t, s, false, "with --enable-v2: remove", "with --proxy: remove")
		}
		s.kill()
		moveCheck(t, s, false, "no etcd runs")
	})
}

func TestMoveCheckFindsWeakClients(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		ca, files := newAuthority(t), t.TempDir()
		secured, config := ca.shared(files)
		s := newCluster(t, 1, secured...)[0]
		advertise([]*server{s}, func(s *server) string { return "https://" + s.peer })
		s.path, s.tls, s.runsEtcd = filepath.Join(folder, "etcd"), config, true
		runCluster(t, []*server{s})
		key, err := rsa.GenerateKey(rand.Reader, 1024)
		must(t, err)
		template := &x509.Certificate{SerialNumber: big.NewInt(99), NotBefore: ca.cert.NotBefore, NotAfter: ca.cert.NotAfter}
		der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, &key.PublicKey, ca.key)
		must(t, err)
		weak := ca.write(filepath.Join(files, "weak.pem"), "CERTIFICATE", der)
		moveCheck(t, s, true, "weak.pem would be refused after the switch")
		if said, err := moveCommand(t.Context(), s, "--check", weak).CombinedOutput(); err == nil {
			t.Errorf("a client that is named does not fail the check:\n%s", said)
		}
	})
}

// The printed steps work for members with a log of their own, flags that etcd lacks, and a tight quota.
func TestMoveBackWithRealFlags(t *testing.T) {
	eachEtcd(t, func(t *testing.T, folder, version string) {
		members, file := newCluster(t, 2, "--quota-backend-bytes=4000000"), filepath.Join(t.TempDir(), "back.db")
		for _, s := range members {
			s.flags = slices.Concat(s.flags, []string{"--wal-dir=" + filepath.Join(s.dir, "log"), "--shards=1"})
		}
		c := runCluster(t, members)[0].client()
		for i := range 30 {
			_, err := c.Put(t.Context(), fmt.Sprint("k", i), string(noise(110_000)))
			must(t, err)
		}
		steps := moveBack(t, members[0], "", "--to", version, file)
		quota := regexp.MustCompile(`--quota-backend-bytes=\d+`).FindString(steps)
		for _, s := range members {
			s.kill()
			log := filepath.Join(s.dir, "log")
			if quota == "" || !strings.Contains(steps, log) || !regexp.MustCompile(s.name+": .*--shards").MatchString(steps) {
				t.Fatalf("the steps leave out something of %s:\n%s", s.name, steps)
			}
			succeed(t, restoreAsPrinted(s, steps, folder))
			s.path, s.flags = filepath.Join(folder, "etcd"), []string{quota, "--wal-dir=" + log, "--initial-cluster-state=existing"}
		}
		_, err := runCluster(t, members)[1].client().Put(t.Context(), "k", "after")
		must(t, err)
	})
}

func TestInterruptedMoveBackLetsWritesIn(t *testing.T) {
	if judge == "etcd" {
		notChecked(t, "etcd has no move-back")
	}
	s, file := start(t), filepath.Join(t.TempDir(), "back.db")
	for i := range 30 {
		_, err := s.client().Put(t.Context(), fmt.Sprint("k", i), string(noise(1_000_000)))
		must(t, err)
	}
	command := exec.Command(executable, "ctl", "--endpoints", s.address, "move-back", "--to=3.6", file)
	said, err := command.StderrPipe()
	must(t, errors.Join(err, command.Start()))
	_, err = said.Read(make([]byte, 1))
	thaw := s.freeze()
	must(t, errors.Join(err, command.Process.Signal(syscall.SIGTERM)))
	time.Sleep(300 * time.Millisecond)
	thaw()
	if err := command.Wait(); command.ProcessState.ExitCode() != 128+int(syscall.SIGTERM) {
		t.Errorf("the command has ended with %v", err)
	}
	_, err = s.client().Put(t.Context(), "k", "after")
	must(t, err)
	if left, _ := filepath.Glob(file + "*"); len(left) != 0 {
		t.Errorf("%v is left", left)
	}
}
