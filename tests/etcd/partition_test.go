// Package own has the tests that stand in for those of etcd's suites that cannot judge Ringbolt.
package own

import (
	"context"
	"net/http"
	"os"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

func TestMain(m *testing.M) {
	e2e.InitFlags()
	os.Exit(m.Run())
}

// The proxy of a member carries only the connections that others have dialed.
func cutProxy(member e2e.EtcdProcess) {
	member.PeerProxy().BlackholeTx()
	member.PeerProxy().BlackholeRx()
}

func isHealthy(member e2e.EtcdProcess, path string) bool {
	client := http.Client{Timeout: 2 * time.Second}
	answer, err := client.Get(member.EndpointsHTTP()[0] + path)
	if err != nil {
		return false
	}
	defer answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

func startWithProxies(t *testing.T) []e2e.EtcdProcess {
	e2e.BeforeTest(t)
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t,
		e2e.WithClusterSize(3), e2e.WithIsPeerTLS(true), e2e.WithPeerProxy(true))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cluster.Close() })
	return cluster.Procs
}

func TestAMemberThatIsCutOffIsAliveAndNotReady(t *testing.T) {
	members := startWithProxies(t)
	for _, member := range members {
		cutProxy(member)
	}
	for path, want := range map[string]bool{
		"/health?serializable=false": false, "/readyz": false,
		"/health?serializable=true": true, "/livez": true,
	} {
		if got := isHealthy(members[0], path); got != want {
			t.Errorf("%s: healthy is %v", path, got)
		}
	}
}

func TestAMemberThatOnlyDialsReadsTheNewestValue(t *testing.T) {
	members := startWithProxies(t)
	cutProxy(members[0])
	t.Log("ready at once:", isHealthy(members[0], "/readyz"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	// A call may fail until the others have given up their silent connections.
	retry := func(call func() error) {
		for err := call(); err != nil; err = call() {
			if ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
	for _, value := range []string{"one", "two", "three"} {
		retry(func() error {
			_, err := members[1].Etcdctl().Put(ctx, value, value, config.PutOptions{})
			return err
		})
		retry(func() error {
			got, err := members[0].Etcdctl().Get(ctx, value, config.GetOptions{})
			if err == nil && len(got.Kvs) != 1 {
				t.Errorf("a stale read after the put of %s: %v", value, got)
			}
			return err
		})
	}
}
