package contract

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const canaryKey = "/canary"

func system(words ...string) error {
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w: %s", words, err, bytes.TrimSpace(out))
	}
	return nil
}

// mountDisks gives each machine a filesystem of its own, or says why it cannot.
func (f *fleet) mountDisks() error {
	if *soakNoMounts {
		return errors.New("--no-mounts was given")
	} else if os.Geteuid() != 0 {
		return errors.New("loop mounts need root")
	} else if _, err := exec.LookPath("fsfreeze"); err != nil {
		return err
	}
	for _, m := range f.machines {
		image := m.dir + ".img"
		for _, words := range [][]string{
			{"truncate", "--size=3G", image}, {"mkfs.ext4", "-q", "-m", "0", image}, {"mount", "-o", "loop", image, m.dir},
		} {
			if err := system(words...); err != nil {
				return err
			}
		}
		// The kernel closes the files of a killed server's io_uring a moment after its end.
		f.t.Cleanup(func() { must(f.t, system("umount", "--lazy", m.dir)) })
	}
	return nil
}

func (k strike) stallDisk() {
	must(k.t, system("sync", "--file-system", k.victim.dir)) // The freeze then has little to flush.
	defer k.impair(k.victim)()
	must(k.t, system("fsfreeze", "--freeze", k.victim.dir))
	defer func() { must(k.t, system("fsfreeze", "--unfreeze", k.victim.dir)) }()
	k.linger()
	k.awaitWrites()
}

// fillDisk takes all free space. Ballast then uses up the space that the member has reserved.
func (k strike) fillDisk() {
	defer k.impair(k.victim)()
	k.locked(func() { k.victim.recovering = true })
	defer k.victim.takeFreeSpace()()
	k.writeBallast(k.other, absenceBytes)
	k.linger()
}

// takeFreeSpace fills the machine's own filesystem, until the returned function is called.
func (m *machine) takeFreeSpace() (free func()) {
	filler, err := os.Create(filepath.Join(m.dir, "filler"))
	must(m.t, err)
	for size, step := int64(0), int64(1<<30); step >= 4096; {
		if err := syscall.Fallocate(int(filler.Fd()), 0, size, step); errors.Is(err, syscall.ENOSPC) {
			step /= 2
		} else {
			must(m.t, err)
			size += step
		}
	}
	return func() { must(m.t, errors.Join(filler.Close(), os.Remove(filler.Name()))) }
}

func (s *soak) writeCanary() {
	s.until("the cluster takes the canary", func(context.Context) error {
		return s.at(s.machines[0]).putUnwatched(canaryKey, s.canary)
	})
}

// damage changes one byte in each copy of a value in a folder of the stopped victim.
func (k strike) damage(folder string, value []byte) (isFound bool) {
	// The server repairs only three times a day.
	must(k.t, os.RemoveAll(k.victim.file("repairs")))
	k.locked(func() { k.victim.recovering = true })
	must(k.t, filepath.WalkDir(k.victim.file(folder), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		file, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer file.Close()
		// A header may split the value, so there are two pieces to look for.
		for _, piece := range [][]byte{value[len(value)/2:][:16], value[len(value)/2+16:][:16]} {
			for at := bytes.Index(content, piece); at >= 0; at = bytes.Index(content, piece) {
				content[at], isFound = ^content[at], true
				if _, err := file.WriteAt(content[at:at+1], int64(at)); err != nil {
					return err
				}
			}
		}
		return file.Sync()
	}))
	return isFound
}

// damagePage damages the canary's page. A client then reads the canary until the member has it again.
func (k strike) damagePage() {
	m := k.victim
	k.until(m.name+" makes a checkpoint", func(ctx context.Context) error {
		_, err := pb.NewMaintenanceClient(m.direct.ActiveConnection()).Defragment(ctx, &pb.DefragmentRequest{})
		return err
	})
	k.restart(syscall.SIGKILL, func() {
		if !k.damage("shards", k.canary) {
			k.t.Fatalf("the canary is in no page of %s after a checkpoint", m.name)
		}
		k.locked(func() { m.damaged = true })
	})
	k.clients.Go(func() {
		for pause(k.ctx, 200*time.Millisecond) {
			ctx, cancel := context.WithTimeout(k.ctx, 3*time.Second)
			got, err := m.direct.Get(ctx, canaryKey, clientv3.WithSerializable())
			cancel()
			if err != nil {
				continue
			}
			if len(got.Kvs) != 1 || !bytes.Equal(got.Kvs[0].Value, k.canary) {
				k.fail("%s returns a wrong value after its page was damaged", m.name)
			}
			k.locked(func() { m.damaged = false })
			return
		}
	})
}

// damageLog damages a recent entry. Later entries follow it, so the damage is no torn write.
func (k strike) damageLog() {
	value := noise(2048)
	for _, next := range [][]byte{value, noise(16), noise(16)} {
		k.until(k.victim.name+" takes a write", func(context.Context) error {
			return k.at(k.victim).putUnwatched("/entry", next)
		})
		k.sleep(200 * time.Millisecond)
	}
	k.restart(syscall.SIGKILL, func() {
		if !k.damage("wal", value) {
			k.say("  the entry is not in the log any more; nothing is damaged")
		}
	})
}
