package contract

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	movePods = flag.Int("move.pods", 0, "pods of 10 KB for TestLiveMovePause; without any the test is skipped")
	moveRate = flag.Int("move.rate", 1000, "its writes per second")
)

// securedEtcds starts three etcds with TLS at both ports.
func securedEtcds(t *testing.T, folder string) []*server {
	secured, config := newAuthority(t).shared(t.TempDir())
	members := newCluster(t, 3, append(secured, "--quota-backend-bytes=8589934592")...)
	advertise(members, func(s *server) string { return "https://" + s.peer })
	for _, s := range members {
		s.path, s.tls, s.runsEtcd = filepath.Join(folder, "etcd"), config, true
	}
	return runCluster(t, members)
}

// swapAll restarts one etcd after the other under Ringbolt, and waits until all are ready to switch.
func swapAll(t *testing.T, members []*server) {
	for _, s := range members {
		s.terminate(time.Minute)
		s.path, s.flags = executable, append(s.flags, "--move-from="+s.path)
		s.launch()
		// With a large store, etcd starts more slowly than ready allows.
		select {
		case <-s.log.ready:
		case <-s.exited:
		}
		s.ready()
	}
	succeed(t, moveCommand(t.Context(), members[0], "--wait"))
}

// logSwitch shows where the time of the pause has gone.
func logSwitch(t *testing.T, members []*server) {
	for _, s := range members {
		_, text, _ := strings.Cut(s.log.text(), "preparing the switch")
		text, _, _ = strings.Cut(text, "serving client traffic")
		for _, line := range regexp.MustCompile(`"ts":"[^"]*T([0-9:.]{12})\d*Z","caller":"[^"]*\.rs:\d+","msg":"([^"]*)"`).FindAllStringSubmatch(text, 40) {
			t.Logf("%s %s %.60s", s.name, line[1], line[2])
		}
	}
}

// podValue has 10 KB, of which a fifth does not compress.
func podValue() string {
	return string(noise(2000)) + strings.Repeat("f:metadata f:spec f:containers f:status ", 200)
}

// TestLiveMovePause measures how long an official client with its default settings cannot write.
func TestLiveMovePause(t *testing.T) {
	if *movePods == 0 {
		notChecked(t, "tests/move --pause runs this test")
	}
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		members, began := securedEtcds(t, folder), time.Now()
		config := members[0].clientConfig()
		config.Endpoints = []string{members[0].address, members[1].address, members[2].address}
		c, err := clientv3.New(config)
		must(t, err)
		defer c.Close()
		key := func(pod int) string { return fmt.Sprintf("/registry/pods/ns%d/pod%d", pod%100, pod) }
		for pods := range slices.Chunk(rand.Perm(*movePods), 100) {
			var puts []clientv3.Op
			for _, pod := range pods {
				puts = append(puts, clientv3.OpPut(key(pod), podValue()))
			}
			eventually(t, func() error { _, err := c.Txn(t.Context()).Then(puts...).Commit(); return err })
		}
		t.Logf("%v: %d pods are stored", time.Since(began), *movePods)

		var (
			writers sync.WaitGroup
			mutex   sync.Mutex
			gap     longestGap
			writes  int
			written = map[string]int64{}
		)
		ctx, stop := context.WithCancel(t.Context())
		const count = 200
		for range count {
			writers.Go(func() {
				period := count * time.Second / time.Duration(*moveRate)
				pause(ctx, rand.N(period))
				for turns := time.Tick(period); ctx.Err() == nil; <-turns {
					// As in Kubernetes, most writes are small.
					pod, value := fmt.Sprint("/registry/leases/node", rand.IntN(5000)), string(noise(700))
					if rand.IntN(10) == 0 {
						pod, value = key(rand.IntN(*movePods)), podValue()
					}
					if put, err := c.Put(ctx, pod, value); err == nil {
						mutex.Lock()
						gap.succeed()
						writes, written[pod] = writes+1, max(written[pod], put.Header.Revision)
						mutex.Unlock()
					}
				}
			})
		}
		since := time.Now()
		report := func(what string) (longest time.Duration, newest int64) {
			mutex.Lock()
			defer mutex.Unlock()
			t.Logf("%v: %s; %.0f writes per second, longest pause %v",
				time.Since(began), what, float64(writes)/time.Since(since).Seconds(), gap.longest)
			longest, gap.longest, writes, since = gap.longest, 0, 0, time.Now()
			for _, revision := range written {
				newest = max(newest, revision)
			}
			return longest, newest
		}
		writers.Go(func() {
			for previous := int64(1); pause(ctx, time.Minute); {
				_, _ = c.Compact(ctx, previous) // The next one makes up for a failure.
				_, previous = report("compacted")
			}
		})
		swapAll(t, members)
		report("all members are ready")
		time.Sleep(5 * time.Second)
		report("before the switch")
		succeed(t, moveCommand(t.Context(), members[0], "--wait", "--switch"))
		time.Sleep(10 * time.Second)
		logSwitch(t, members)
		if longest, _ := report("switched"); longest > 3*time.Second {
			t.Errorf("writes have paused for %v", longest)
		}
		stop()
		writers.Wait()
		all, err := c.Get(t.Context(), "/registry/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		must(t, err)
		for _, kv := range all.Kvs {
			if kv.ModRevision < written[string(kv.Key)] || len(all.Kvs) < *movePods {
				t.Fatalf("of %d keys, %s has lost its write of revision %d", len(all.Kvs), kv.Key, written[string(kv.Key)])
			}
		}
	})
}

// TestLiveMoveKeepsWatchCaches has a kube-apiserver on each member, as kubeadm deploys them.
func TestLiveMoveKeepsWatchCaches(t *testing.T) {
	needAPIServer(t)
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		members := securedEtcds(t, folder)
		var apiservers []*apiserver
		for _, s := range members {
			apiservers = append(apiservers, startAPIServer(t, s))
		}
		apiservers[0].createNamespace("shop")
		var writers sync.WaitGroup
		var created, seen atomic.Int64
		for i := range 8 {
			writers.Go(func() {
				for pod := i; pod < 5000; pod += 8 {
					must(t, apiservers[i%3].createPod("shop", fmt.Sprint("pod-", pod)))
				}
			})
		}
		writers.Wait()
		swapAll(t, members)

		apiservers[0].createNamespace("late")
		events, err := apiservers[1].open("GET", "/api/v1/namespaces/late/pods?watch=1", nil)
		must(t, err)
		go func() {
			for lines := bufio.NewScanner(events); lines.Scan(); {
				seen.Add(int64(strings.Count(lines.Text(), `{"type":"ADDED"`)))
			}
		}()
		ctx, stop := context.WithCancel(t.Context())
		builds, gaps := make([][]string, 3), make([]longestGap, 3)
		for i, a := range apiservers {
			builds[i] = a.cacheBuilds()
			writers.Go(func() {
				for pod := 0; pause(ctx, 50*time.Millisecond); pod++ {
					if a.createPod("late", fmt.Sprintf("pod-%d-%d", i, pod)) == nil {
						created.Add(1)
						gaps[i].succeed()
					}
				}
			})
		}
		succeed(t, moveCommand(t.Context(), members[0], "--wait", "--switch"))
		time.Sleep(15 * time.Second)
		logSwitch(t, members)
		stop()
		writers.Wait()
		for i, a := range apiservers {
			t.Logf("%s: %d watch caches; longest pause of writes %v", members[i].name, len(builds[i]), gaps[i].longest)
			if got := a.cacheBuilds(); !slices.Equal(got, builds[i]) {
				t.Errorf("watch caches were built again:\n%v\nand before:\n%v", got, builds[i])
			}
			must(t, a.createPod("late", fmt.Sprint("last-", i)))
		}
		eventually(t, func() error {
			if seen.Load() < created.Load()+3 {
				return fmt.Errorf("the watch has seen %d of %d pods", seen.Load(), created.Load()+3)
			}
			return nil
		})
	})
}
