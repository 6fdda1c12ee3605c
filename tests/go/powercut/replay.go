package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

// A replayer moves one image forward through the log, and tests a copy of it at each cut.
type replayer struct {
	log   *diskLog
	image *os.File
	// All answers of the run, by revision.
	answers []answer
	server  []string
	random  *rand.Rand
}

func replay(args []string) error {
	flags := flag.NewFlagSet("replay", flag.ExitOnError)
	logPath := flags.String("log", "", "what dm-log-writes has recorded")
	imagePath := flags.String("image", "", "the disk as it was before; it is changed")
	count := flags.Int("cuts", 200, "how many power cuts to try")
	seed := flags.Uint64("seed", 1, "decides the cuts, and which cached writes survive")
	_ = flags.Parse(args)
	if *count < 1 {
		return errors.New("at least one power cut is needed")
	}

	file, err := os.Open(*logPath)
	if err != nil {
		return err
	}
	defer file.Close()
	r := replayer{server: flags.Args(), random: rand.New(rand.NewPCG(*seed, 0))}
	if r.log, err = readDiskLog(file); err != nil {
		return err
	}
	if r.image, err = os.OpenFile(*imagePath, os.O_RDWR, 0); err != nil {
		return err
	}
	defer r.image.Close()
	r.answers = r.log.answersBefore(len(r.log.entries))
	if len(r.answers) == 0 {
		return errors.New("the log has no acknowledged write")
	}
	slices.SortStableFunc(r.answers, func(a, b answer) int { return cmp.Compare(a.revision, b.revision) })
	return r.tryCuts(*count)
}

// chooseCuts returns so many different cuts in order. Half of them are in flushes, if there are enough.
func (r *replayer) chooseCuts(count int, between, inFlush []int) []int {
	pick := func(from []int, count int) []int {
		r.random.Shuffle(len(from), func(a, b int) { from[a], from[b] = from[b], from[a] })
		return from[:min(count, len(from))]
	}
	cuts := pick(inFlush, max(count/2, count-len(between)))
	return slices.Sorted(slices.Values(slices.Concat(cuts, pick(between, count-len(cuts)))))
}

func (r *replayer) tryCuts(count int) error {
	between, inFlush := r.log.cuts()
	if len(inFlush) == 0 {
		return errors.New("the log has no flush, so the guest's disk has had no cache")
	}
	cuts := r.chooseCuts(count, between, inFlush)
	if len(cuts) < count {
		return fmt.Errorf("the log has only %d places for %d power cuts", len(cuts), count)
	}

	applied := 0
	for number, cut := range cuts {
		for ; applied < cut; applied++ {
			if err := r.log.apply(r.image, r.log.entries[applied]); err != nil {
				return err
			}
		}
		if err := r.try(cut); err != nil {
			return fmt.Errorf("after a power cut at entry %d of %d: %w", cut, len(r.log.entries), err)
		}
		if (number+1)%50 == 0 {
			fmt.Printf("%d of %d power cuts\n", number+1, count)
		}
	}
	fmt.Printf("%d power cuts in %d answers and %d flushes: nothing is lost\n", count, len(r.answers), len(inFlush))
	return nil
}

// try mounts the disk as a cut leaves it, and starts a member there.
func (r *replayer) try(cut int) (err error) {
	copied, folder := r.image.Name()+".cut", r.image.Name()+".mounted"
	if err := run("cp", "--sparse=always", "--reflink=auto", r.image.Name(), copied); err != nil {
		return err
	}
	disk, err := os.OpenFile(copied, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(r.log.applySome(disk, cut, r.random), disk.Close(), os.MkdirAll(folder, 0o700)); err != nil {
		return err
	}
	if err := run("mount", "-o", "loop", copied, folder); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unmount(folder), os.Remove(copied)) }()
	return withMember(r.server, filepath.Join(folder, "store"), func() error {
		return checkStore(r.answers, r.log.answersBefore(cut))
	})
}

// unmount waits for the kernel, which closes the files of a killed member's io_uring a little later.
func unmount(folder string) (err error) {
	for range 100 {
		if err = run("umount", folder); err == nil {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	return err
}

func run(program string, args ...string) error {
	if output, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, output)
	}
	return nil
}
