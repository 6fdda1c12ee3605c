package storage

import (
	"errors"
	"os"
	"sync"
	"testing"

	"ringbolt.dev/tests/kubernetes/judged"
)

// startServer starts what a test runs against: a single member, or with AT=follower a follower of
// three. All members end with the test.
func startServer(t testing.TB, flags ...string) *judged.Server {
	t.Helper()
	switch at := os.Getenv("AT"); at {
	case "", "single":
		return startMembers(t, 1, flags)[0]
	case "follower":
		if os.Getenv("JUDGE") != "etcd" {
			flags = append([]string{"--cores=16"}, flags...)
		}
		return follower(t, startMembers(t, 3, flags))
	default:
		t.Fatalf("AT=%q: set it to single or follower", at)
		return nil
	}
}

func startMembers(t testing.TB, count int, flags []string) []*judged.Server {
	t.Helper()
	dirs := make([]string, count)
	for i := range dirs {
		dirs[i] = t.TempDir()
	}
	members, err := judged.NewCluster(dirs, flags...)
	if err != nil {
		t.Fatal(err)
	}
	failures := make([]error, count)
	var starts sync.WaitGroup
	for i, member := range members {
		starts.Go(func() { failures[i] = member.Start() })
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("end of the log of %s:\n%s", member.Endpoint(), member.LogTail())
			}
			if err := member.Stop(); err != nil {
				t.Error(err)
			}
		})
	}
	starts.Wait()
	if err := errors.Join(failures...); err != nil {
		t.Fatal(err)
	}
	return members
}

func follower(t testing.TB, members []*judged.Server) *judged.Server {
	t.Helper()
	for _, member := range members {
		status, err := connect(t, member).Status(t.Context(), member.Endpoint())
		if err != nil {
			t.Fatal(err)
		}
		if status.Leader != 0 && status.Leader != status.Header.MemberId {
			return member
		}
	}
	t.Fatal("no member follows a leader")
	return nil
}
