package main

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"unsafe"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

const (
	writers = 4
	keys    = 400
	// The first writer compacts after so many of its writes. Every second time it defragments too.
	compactEvery = 50
)

// A marker adds marks to the log of a device of dm-log-writes. A mark syncs nothing.
type marker struct {
	control *os.File
	device  string
}

func (m marker) mark(a answer) error {
	var message struct {
		header unix.DmIoctl
		sector uint64
		text   [128]byte
	}
	message.header.Version[0] = unix.DM_VERSION_MAJOR
	message.header.Data_size = uint32(binary.Size(message))
	message.header.Data_start = unix.SizeofDmIoctl
	copy(message.header.Name[:], m.device)
	// The kernel splits the message at spaces without a backslash.
	copy(message.text[:], "mark "+strings.ReplaceAll(a.String(), " ", `\ `))
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, m.control.Fd(), unix.DM_TARGET_MSG, uintptr(unsafe.Pointer(&message)))
	if errno != 0 {
		return fmt.Errorf("marking the log of %s: %w", m.device, errno)
	}
	return nil
}

func load(args []string) error {
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	device := flags.String("device", "", "the name of the device in the device mapper")
	writes := flags.Int("writes", 1000, "how many writes to make")
	seed := flags.Uint64("seed", 1, "decides keys and values")
	_ = flags.Parse(args)

	control, err := os.Open("/dev/mapper/control")
	if err != nil {
		return err
	}
	defer control.Close()
	client, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()

	failures := make([]error, writers)
	var group sync.WaitGroup
	for number := range writers {
		w := writer{client, marker{control, *device}, rand.New(rand.NewPCG(*seed, uint64(number)))}
		group.Go(func() {
			for count := 1; count <= *writes/writers && failures[number] == nil; count++ {
				revision, err := w.write()
				if err == nil && number == 0 && count%compactEvery == 0 {
					err = w.compact(revision, count%(2*compactEvery) == 0)
				}
				failures[number] = err
			}
		})
	}
	group.Wait()
	return errors.Join(failures...)
}

type writer struct {
	client *clientv3.Client
	marker marker
	random *rand.Rand
}

// write puts or deletes a key, and returns the store's revision.
func (w writer) write() (int64, error) {
	ctx, cancel := callContext()
	defer cancel()
	a := answer{kind: put, key: w.random.IntN(keys), seed: w.random.Uint64()}
	if w.random.IntN(8) == 0 {
		deleted, err := w.client.Delete(ctx, a.keyName())
		if err != nil {
			return 0, err
		}
		if deleted.Deleted > 0 {
			a.kind, a.revision = del, deleted.Header.Revision
			return a.revision, w.marker.mark(a)
		}
	}
	written, err := w.client.Put(ctx, a.keyName(), a.value())
	if err != nil {
		return 0, err
	}
	a.revision = written.Header.Revision
	return a.revision, w.marker.mark(a)
}

// compact discards the history. A defragmentation makes a checkpoint, and moves pages.
func (w writer) compact(revision int64, defragments bool) error {
	ctx, cancel := callContext()
	defer cancel()
	if _, err := w.client.Compact(ctx, revision); err != nil {
		return err
	}
	if err := w.marker.mark(answer{kind: compact, revision: revision}); err != nil || !defragments {
		return err
	}
	_, err := w.client.Defragment(ctx, endpoint)
	return err
}
