package contract

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// inParallel runs the function n times at once, and reports its errors.
func inParallel(t *testing.T, n int, run func(number int) error) {
	var all sync.WaitGroup
	for number := range n {
		all.Go(func() {
			if err := run(number); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
}

// secureFollower is a follower in a cluster that speaks TLS.
func secureFollower(t *testing.T) *server {
	flags, config := newAuthority(t).shared(t.TempDir())
	members := newCluster(t, 3, flags...)
	for _, member := range members {
		member.tls = config
	}
	advertise(members, func(s *server) string { return "https://" + s.peer })
	_, followers := leader(t, runCluster(t, members))
	return followers[0]
}

func TestBurstsOfRenewalsAreAllAnswered(t *testing.T) {
	streams, renewals := 16, 3_000
	if judge == "etcd" {
		renewals = 300 // Its follower makes an HTTP request for each.
	}
	s := secureFollower(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	leases := pb.NewLeaseClient(s.conn)
	lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})
	must(t, err)
	inParallel(t, streams, func(int) error {
		stream, err := leases.LeaseKeepAlive(ctx)
		if err != nil {
			return err
		}
		go func() {
			for sent := 0; sent < renewals && stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) == nil; sent++ {
			}
		}()
		// The client begins to read late, and writes meanwhile.
		time.Sleep(time.Second)
		if _, err := pb.NewKVClient(s.conn).Put(ctx, &pb.PutRequest{Key: []byte("beside")}); err != nil {
			return err
		}
		for number := range renewals {
			if answer, err := stream.Recv(); err != nil || answer.TTL != 600 {
				return fmt.Errorf("renewal %d: %v, %v", number, answer, err)
			}
		}
		return nil
	})
}

func TestBurstsOfWatchRequestsAreAllAnswered(t *testing.T) {
	const watchers = 15_000
	// A progress request gets no answer while watchers catch up, as after a move to another core.
	s := start(t, map[string][]string{"ringbolt": {"--cores=1"}}[judge]...)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	// Requests wait for the writes that were committed before them.
	go func() {
		for ctx.Err() == nil {
			_, _ = pb.NewKVClient(s.conn).Put(ctx, &pb.PutRequest{Key: []byte("other")})
		}
	}()
	inParallel(t, 2, func(int) error {
		stream, err := pb.NewWatchClient(s.conn).Watch(ctx)
		if err != nil {
			return err
		}
		go func() {
			// An error ends the stream, and the reader reports it.
			for id := range int64(watchers) {
				create := &pb.WatchCreateRequest{Key: fmt.Append(nil, "key", id), WatchId: id + 1}
				_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
			}
			for range 100 {
				_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
			}
			for id := range int64(watchers) {
				end := &pb.WatchCancelRequest{WatchId: id + 1}
				_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: end}})
			}
		}()
		time.Sleep(time.Second)
		created, progressed, canceled := 0, 0, 0
		for canceled < watchers {
			answer, err := stream.Recv()
			switch {
			case err != nil || answer.Created && answer.Canceled:
				return fmt.Errorf("after %d creations and %d cancellations: %v, %v", created, canceled, answer, err)
			case answer.Created:
				created++
			case answer.Canceled:
				canceled++
			default:
				progressed++
			}
		}
		// etcd may answer progress requests later, or not at all.
		if created != watchers || judge != "etcd" && progressed != 100 {
			return fmt.Errorf("%d watchers were created, and %d progress requests answered", created, progressed)
		}
		return nil
	})
}
