package contract

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	soakDuration = flag.Duration("soak.duration", 0, "how long TestSoak inflicts faults; 0 skips the test")
	soakMembers  = flag.Int("soak.members", 3, "3 or 5")
	soakCores    = flag.String("soak.cores", testCores, "the value of --cores for each member")
	soakSeed     = flag.Uint64("soak.seed", 0, "of the faults; 0 draws one")
	soakLoad     = flag.Float64("soak.load", 1, "multiplies the rate of calls")
	soakElection = flag.Int("soak.election-timeout", 1000, "in milliseconds")
	soakOnly     = flag.String("soak.only", "", "a pattern for the names of the faults to inflict")
	soakSkip     = flag.String("soak.skip", "^$", "a pattern for the names of the faults to leave out")
	soakNoMounts = flag.Bool("soak.no-mounts", false, "leaves out the faults that need loop mounts")
)

const (
	// outageMax is the longest time without writes beside a healthy quorum, in election timeouts.
	outageMax = 5
	// longRun is the shortest run that is checked for trends.
	longRun = 10 * time.Minute
)

// soak inflicts faults on a cluster under load.
type soak struct {
	*workload
	seed   uint64
	faults []soakFault
	canary []byte   // a value whose page can be found on disk
	spared *machine // is not restarted any more, so that a leak can show
	story  []string
	counts map[string]int
	usage  []usageSample

	// The fleet's mutex guards these.
	outage, longestOutage time.Duration
}

// TestSoak runs for as long as its flags say. tests/soak starts it.
func TestSoak(t *testing.T) {
	if *soakDuration <= 0 {
		notChecked(t, "tests/soak runs this test")
	}
	if flag.NArg() > 0 {
		t.Fatalf("%q is no flag: see tests/soak --help", flag.Arg(0))
	}
	if *soakMembers != 3 && *soakMembers != 5 || *soakLoad <= 0 || *soakElection < 100 {
		t.Fatal("give 3 or 5 members, a load above 0, and an election timeout of at least 100")
	}
	testCores = *soakCores
	s := &soak{seed: *soakSeed, counts: map[string]int{}, canary: noise(120 << 10)}
	if s.seed == 0 {
		s.seed = 1 + rand.Uint64N(1e9)
	}
	f := newFleet(t, fleetSettings{
		members: *soakMembers, binary: executable, hasShortLog: s.seed%2 == 1,
		election: time.Duration(*soakElection) * time.Millisecond,
	})
	f.say("seed %d, %d members, %v, short log: %t, %s", s.seed, *soakMembers, *soakDuration, f.settings.hasShortLog, executable)
	noMounts := f.mountDisks()
	if noMounts != nil {
		fmt.Printf("!!! NOT CHECKED: %s: stalled and full disks: %v\n", t.Name(), noMounts)
	}
	s.faults = chooseFaults(t, noMounts == nil)
	t.Cleanup(func() {
		if t.Failed() {
			fmt.Printf("the faults were:\n%s\nthe seed was %d\n", strings.Join(s.story, "\n"), s.seed)
		}
	})
	f.found()
	s.workload = startWorkload(f, s.seed, *soakLoad, false)
	var monitor sync.WaitGroup
	monitor.Go(s.measureOutages)
	defer monitor.Wait()
	defer f.cancel()

	s.writeCanary()
	s.run()
	s.impair(s.machines...) // No client writes from here on.
	s.finish()
	s.awaitAudit()
	s.checkUsage()
	s.report()
}

func chooseFaults(t *testing.T, hasMounts bool) []soakFault {
	only, err := regexp.Compile(*soakOnly)
	must(t, err)
	skip, err := regexp.Compile(*soakSkip)
	must(t, err)
	chosen := slices.DeleteFunc(slices.Clone(soakFaults), func(f soakFault) bool {
		return !only.MatchString(f.name) || skip.MatchString(f.name) || f.is(needsMount) && !hasMounts
	})
	if len(chosen) == 0 {
		t.Fatal("no fault is left: change --only or --skip")
	}
	return chosen
}

// run deals the faults like cards, so that each occurs once before any occurs again.
func (s *soak) run() {
	dealer := rand.New(rand.NewPCG(s.seed, 0))
	begin, compared, told := s.now(), s.now(), s.now()
	var deck []int
	for s.now()-begin < *soakDuration {
		if len(deck) == 0 {
			deck = dealer.Perm(len(s.faults))
		}
		if *soakDuration >= longRun && s.now()-begin > *soakDuration*2/3 {
			s.spared = s.machines[0]
		}
		// Each fault has its own numbers, so that timing does not change the later faults.
		numbers := func() *rand.Rand { return rand.New(rand.NewPCG(dealer.Uint64(), 0)) }
		first, second := numbers(), numbers()
		s.sleep(time.Second + timeBelow(first, time.Second))
		s.inflict(s.faults[deck[0]], first, "")
		if candidates := s.secondFaults(); len(candidates) > 0 && second.IntN(2) == 0 {
			s.awaitIdentities()
			s.sleep(timeBelow(second, s.settings.election/2))
			s.inflict(candidates[second.IntN(len(candidates))], second, "  during the recovery: ")
		}
		deck = deck[1:]
		s.awaitServing()
		s.awaitWatches()
		s.sampleUsage()
		if s.now()-compared > 15*time.Second {
			s.compareHashes()
			compared = s.now()
		}
		if s.now()-told > 30*time.Second {
			s.say("so far: %s", s.summary())
			told = s.now()
		}
	}
}

// timeBelow draws a time below a limit.
func timeBelow(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

// secondFaults returns the faults that may hit a recovering cluster. The first fault has cost one
// member its data at most, so only five members survive a second loss.
func (s *soak) secondFaults() []soakFault {
	return slices.DeleteFunc(slices.Clone(s.faults), func(f soakFault) bool {
		return f.is(needsCalm) || f.is(losesData) && len(s.machines) < 5
	})
}

// impair marks the victims of a fault until the returned function is called. A new fault gives the
// cluster new time.
func (s *soak) impair(victims ...*machine) (mend func()) {
	mark := func(is bool) {
		for _, m := range victims {
			m.impaired = is
		}
	}
	s.locked(func() { mark(true); s.outage = 0 })
	return func() { s.locked(func() { mark(false) }) }
}

// hasQuorum is true if most members are healthy. The caller holds the mutex.
func (s *soak) hasQuorum() bool {
	healthy := 0
	for _, m := range s.machines {
		if m.running != nil && m.listens && !m.impaired && !m.recovering && !m.copying {
			healthy++
		}
	}
	return healthy > len(s.machines)/2
}

// measureOutages adds up the time in which a healthy quorum acknowledges no write. It counts ticks,
// so a pause of the whole machine does not count.
func (s *soak) measureOutages() {
	const tick = 25 * time.Millisecond
	ticks := time.Tick(tick)
	for writes := int64(0); s.ctx.Err() == nil; <-ticks {
		var outage time.Duration
		s.locked(func() {
			s.outage += tick
			if now := s.writes.Load(); now != writes || !s.hasQuorum() {
				writes, s.outage = now, 0
			}
			outage, s.longestOutage = s.outage, max(s.longestOutage, s.outage)
		})
		if outage > outageMax*s.settings.election {
			s.fail("no write was acknowledged for %d election timeouts, though most members are healthy", outageMax)
		}
	}
}

// awaitAudit waits until each member has agreed in another whole audit. Without that, the absence
// of false alarms would say nothing.
func (s *soak) awaitAudit() {
	since := float64(time.Now().Unix())
	for _, m := range s.machines {
		client := http.Client{Transport: &http.Transport{TLSClientConfig: m.tls}, Timeout: 15 * time.Second}
		s.until(m.name+" has agreed in an audit", func(context.Context) error {
			answer, err := client.Get("https://" + m.address + "/metrics")
			if err != nil {
				return err
			}
			defer answer.Body.Close()
			text, err := io.ReadAll(answer.Body)
			// A release without audits has no such row.
			if row := lastAudit.FindSubmatch(text); err == nil && row != nil {
				if agreed, _ := strconv.ParseFloat(string(row[1]), 64); agreed < since {
					return fmt.Errorf("it last did at %v", time.Unix(int64(agreed), 0))
				}
			}
			return err
		})
	}
}

var lastAudit = regexp.MustCompile(`(?m)^ringbolt_audit_last_agreed_timestamp_seconds (\S+)`)

func (s *soak) report() {
	fmt.Printf("\nseed %d, %d members, %v\n%s\n", s.seed, len(s.machines), s.now().Round(time.Second), s.summary())
	s.locked(func() {
		fmt.Printf("longest time without writes beside a healthy quorum: %v of %v\n", s.longestOutage, outageMax*s.settings.election)
	})
	s.reportUsage()
	fmt.Printf("%d faults:\n", len(s.story))
	var missing []string
	for _, f := range soakFaults {
		if s.counts[f.name] == 0 {
			missing = append(missing, f.name)
		} else {
			fmt.Printf("%5d %s\n", s.counts[f.name], f.name)
		}
	}
	if len(missing) > 0 {
		fmt.Println("not in this run:", strings.Join(missing, ", "))
	}
}
