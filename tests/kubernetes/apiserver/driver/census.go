package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"ringbolt.dev/tests/kubernetes/judged"
)

const (
	// An API server lists each cached resource at least twice in this time.
	censusLength = 16 * time.Minute
	censusSetUp  = 20 * time.Minute
	// The count begins so long after the first pod is replaced.
	censusWarmUp = 30 * time.Second

	nodeLeases = "node leases"
	noResource = "none"
)

var modelledResources = []struct{ name, prefix string }{
	{nodeLeases, "/registry/leases/kube-node-lease/"},
	{"nodes", "/registry/minions/"},
	{"pods", "/registry/pods/"},
	{"events", "/registry/events/"},
	{"replicasets", "/registry/replicasets/"},
	{"deployments", "/registry/deployments/"},
	{"endpointslices", "/registry/endpointslices/"},
	{"endpoints", "/registry/services/endpoints/"},
}

// census counts the calls of a real control plane and those of `ringbolt bench cluster`, each at a
// store of its own and with the same code.
type census struct {
	sides, results string
	length         time.Duration
}

// censusResult is what one side has done in the counted time.
type censusResult struct {
	Of         string                           `json:"of"`
	Seconds    float64                          `json:"seconds"`
	Nodes      int                              `json:"nodes"`
	APIServers int                              `json:"api_servers"`
	Calls      map[string]map[string]*callCount `json:"calls"`
	Stored     map[string]storedValues          `json:"stored"`
}

// censusSide starts a load against a store, and returns when the count can begin.
type censusSide func(ctx context.Context, fail context.CancelCauseFunc, dir, store string) (censusResult, error)

// take counts and saves the sides that were asked for. It has the form of judge.
func (c *census) take(ctx context.Context, binary, dir string) (violations int, err error) {
	known := map[string]censusSide{"kubernetes": realSide(binary), "model": c.modelSide}
	names := strings.Split(c.sides, ",")
	failures := make([]error, len(names))
	var wait sync.WaitGroup
	for number, name := range names {
		if known[name] == nil {
			return 0, fmt.Errorf("-sides takes kubernetes and model, not %q", name)
		}
		wait.Go(func() { failures[number] = c.count(ctx, name, known[name], filepath.Join(dir, name)) })
	}
	wait.Wait()
	return 0, errors.Join(failures...)
}

func (c *census) count(ctx context.Context, name string, start censusSide, dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	server, err := judged.New(dir)
	if err != nil {
		return err
	}
	if err := server.Start(); err != nil {
		return err
	}
	defer server.Kill()
	relay, err := startRelay(server.Endpoint())
	if err != nil {
		return err
	}
	defer relay.stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	fmt.Printf("%s: setting up\n", name)
	result, err := start(ctx, fail, dir, relay.endpoint)
	if err != nil {
		return err
	}
	relay.begin()
	for left := c.length; left > 0 && ctx.Err() == nil; left -= time.Minute {
		fmt.Printf("%s: counting for another %v\n", name, left)
		pause(ctx, min(left, time.Minute))
	}
	if err := context.Cause(ctx); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	result.Calls = relay.end()
	result.Seconds, result.Nodes = c.length.Seconds(), censusNodes
	if result.Stored, err = surveyStore(ctx, server.Endpoint()); err != nil {
		return err
	}
	text, err := json.MarshalIndent(result, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.results, "census-"+name+".json"), append(text, '\n'), 0o644)
}

func realSide(binary string) censusSide {
	return func(ctx context.Context, fail context.CancelCauseFunc, dir, store string) (censusResult, error) {
		plane, err := startControlPlane(ctx, fail, binary, dir, store)
		if err != nil {
			return censusResult{}, err
		}
		plane.populate()
		go plane.churn()
		pause(ctx, censusWarmUp)
		release, err := plane.client.Discovery().ServerVersion()
		if err != nil {
			return censusResult{}, errors.Join(context.Cause(ctx), err)
		}
		return censusResult{Of: "Kubernetes " + release.GitVersion, APIServers: 1}, nil
	}
}

func (c *census) modelSide(
	ctx context.Context, fail context.CancelCauseFunc, dir, store string,
) (censusResult, error) {
	generator := os.Getenv("RINGBOLT_BIN")
	if generator == "" {
		generator = "../../../target/release/ringbolt"
	}
	bench, err := startProgram(dir, generator, "bench", "cluster", "--endpoints="+store,
		fmt.Sprint("--scale=", censusNodes/100_000.0), "--restart-at=never",
		fmt.Sprint("--duration=", int((censusSetUp+c.length).Seconds()), "s"))
	if err != nil {
		return censusResult{}, err
	}
	context.AfterFunc(ctx, bench.kill)
	go func() {
		<-bench.exited
		fail(fmt.Errorf("the generator has ended, see %s", bench.log))
	}()
	// It prints the seconds of its run after the fill.
	for said := []byte{}; !strings.Contains(string(said), " 5 s ") && ctx.Err() == nil; {
		pause(ctx, time.Second)
		if said, err = os.ReadFile(bench.log); err != nil {
			return censusResult{}, err
		}
	}
	return censusResult{Of: "ringbolt bench cluster", APIServers: 5}, nil
}
