package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"ringbolt.dev/tests/kubernetes/judged"
)

// fleet is the size of a measurement. Its pace is fixed, so that every server gets the same load.
type fleet struct {
	nodes, pods, rate int
	rest              time.Duration
}

// due is when the pod of this number has its turn in a phase.
func (f fleet) due(pod int) time.Duration {
	return time.Duration(pod) * time.Second / time.Duration(f.rate)
}

func (f fleet) length() time.Duration { return 2*f.due(f.pods) + f.rest }

// measure prints what it costs the server that pods start, run and end. It has the form of judge.
func (f fleet) measure(ctx context.Context, binary, dir string) (violations int, err error) {
	server, err := judged.New(dir)
	if err != nil {
		return 0, err
	}
	if err := server.Start(); err != nil {
		return 0, err
	}
	defer server.Kill()
	apiserver, err := startAPIServer(ctx, binary, dir, server.Endpoint(), noServiceAccounts)
	if err != nil {
		return 0, err
	}
	defer apiserver.kill()
	store, err := clientv3.New(
		clientv3.Config{Endpoints: []string{server.Endpoint()}, Logger: zap.NewNop()})
	if err != nil {
		return 0, err
	}
	defer store.Close()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	h := &hollow{fleet: f, ctx: ctx, fail: fail, client: apiserver.client}
	h.check((&work{client: h.client}).createNamespaces(ctx))
	each(f.nodes, h.startNode)
	pause(ctx, renewEvery) // Every node renews its lease, and the start of kube-apiserver is over.

	read := func() (r reading) {
		status, err := store.Status(ctx, server.Endpoint())
		if h.check(err) {
			r.at, r.revision = time.Now(), status.Header.Revision
		}
		r.server, err = cpuTime(server.PID())
		h.check(err)
		r.apiserver, err = cpuTime(apiserver.process.Process.Pid)
		h.check(err)
		return r
	}
	fmt.Printf("%d pods on %d hollow nodes, %d per second\n", f.pods, f.nodes, f.rate)
	fmt.Println("phase  seconds  writes  server CPU ms  per second  per pod  kube-apiserver per pod")
	first := read()
	last := first
	for _, phase := range []struct {
		name string
		run  func()
	}{
		{"start", func() { h.paced(h.schedule, &h.started) }},
		{"run", func() { pause(ctx, f.rest) }},
		{"end", func() { h.paced(h.evict, &h.ended) }},
	} {
		phase.run()
		now := read()
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		f.print(phase.name, last, now)
		last = now
	}
	f.print("all", first, last)
	if took := last.at.Sub(first.at); took > f.length()*11/10 {
		fmt.Printf("! the load took %.0f s instead of %.0f s: lower -rate to compare servers\n",
			took.Seconds(), f.length().Seconds())
	}
	return 0, nil
}

// reading is the state of the meters at one time.
type reading struct {
	at                time.Time
	revision          int64
	server, apiserver float64 // CPU time in ms
}

func (f fleet) print(phase string, from, to reading) {
	seconds, cpu, pods := to.at.Sub(from.at).Seconds(), to.server-from.server, float64(f.pods)
	fmt.Printf("%-5s %8.1f %7d %14.0f %11.1f %8.2f %23.2f\n", phase, seconds,
		to.revision-from.revision, cpu, cpu/seconds, cpu/pods, (to.apiserver-from.apiserver)/pods)
}

// cpuTime is the user and system time of all threads of a process, in ms.
func cpuTime(pid int) (ms float64, err error) {
	const msPerTick = 10
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	afterName := string(stat[strings.LastIndexByte(string(stat), ')')+1:])
	for _, field := range strings.Fields(afterName)[11:13] {
		ticks, err := strconv.ParseFloat(field, 64)
		if err != nil {
			return 0, err
		}
		ms += ticks * msPerTick
	}
	return ms, nil
}
