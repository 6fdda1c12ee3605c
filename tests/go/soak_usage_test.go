package contract

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

// usageSample is what each member uses of each resource after a recovery.
type usageSample [][len(resources)]int64

// resources have a limit for every sample, and a slack for the trend of a long run.
var resources = [...]struct {
	name         string
	measure      func(m *machine) int64
	limit, slack int64
}{
	// The server promises 768 MiB besides its page cache and its memtables.
	{"MiB of memory", residentMiB, 768 + 16 + 64, 128},
	// The log may take 384 MiB. The store holds ballast and its history, and a copy doubles that.
	{"MiB of disk", func(m *machine) int64 { return allocatedMiB(filepath.Join(m.dir, "data")) }, 1536, 256},
	{"descriptors", descriptors, 256, 16},
}

func residentMiB(m *machine) int64 {
	var size, resident int64
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", m.process.Process.Pid))
	_, err := fmt.Sscan(string(text), &size, &resident)
	must(m.t, err)
	return resident * int64(os.Getpagesize()) >> 20
}

func descriptors(m *machine) int64 {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.process.Process.Pid))
	must(m.t, err)
	return int64(len(open))
}

// allocatedMiB skips the files that the server deletes meanwhile.
func allocatedMiB(folder string) int64 {
	var blocks int64
	_ = filepath.Walk(folder, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			blocks += info.Sys().(*syscall.Stat_t).Blocks
		}
		return nil
	})
	return blocks * 512 >> 20
}

func (s *soak) sampleUsage() {
	sample := make(usageSample, len(s.machines))
	for i, m := range s.machines {
		for j, r := range resources {
			// Every member uses some of each, so 0 shows a measurement that misses its object.
			if sample[i][j] = r.measure(m); sample[i][j] == 0 || sample[i][j] > r.limit {
				s.fail("%s uses %d %s; expected are 1 to %d", m.name, sample[i][j], r.name, r.limit)
			}
		}
	}
	s.usage = append(s.usage, sample)
}

// trend returns the peak of all members in the first half of the samples. It also returns the
// highest of the members' medians in the last tenth.
func trend(samples []usageSample, resource int) (early, late int64) {
	for member := range samples[0] {
		var values []int64
		for _, sample := range samples {
			values = append(values, sample[member][resource])
		}
		last := slices.Sorted(slices.Values(values[len(values)*9/10:]))
		early, late = max(early, slices.Max(values[:(len(values)+1)/2])), max(late, last[len(last)/2])
	}
	return early, late
}

// growth returns an error if a resource ends a quarter and its slack above its early peak.
func growth(samples []usageSample) error {
	for i, r := range resources {
		if early, late := trend(samples, i); late > early*5/4+r.slack {
			return fmt.Errorf("a member uses %d %s at the end, and none used more than %d in the first half", late, r.name, early)
		}
	}
	return nil
}

func (s *soak) checkUsage() {
	if *soakDuration >= longRun {
		must(s.t, growth(s.usage))
	}
}

func (s *soak) reportUsage() {
	for i, r := range resources {
		early, late := trend(s.usage, i)
		fmt.Printf("%s: at most %d in the first half, %d at the end, limit %d\n", r.name, early, late, r.limit)
	}
	if *soakDuration < longRun {
		fmt.Printf("!!! NOT CHECKED: TestSoak: growth below the limits; that takes a run of %v\n", longRun)
	}
}

func TestGrowthFindsALeakButNoPlateau(t *testing.T) {
	var leak, plateau []usageSample
	for i := range int64(100) {
		leak = append(leak, usageSample{{50, 100, 40}, {50, 100, 40 + 2*i}})
		plateau = append(plateau, usageSample{{50, 100, 40}, {min(10*i, 300), 100, 40}})
	}
	if growth(leak) == nil || growth(plateau) != nil {
		t.Errorf("leak: %v; plateau: %v", growth(leak), growth(plateau))
	}
}
