package contract

import (
	"context"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	trace "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// receiver collects spans by OTLP.
type receiver struct {
	collector.UnimplementedTraceServiceServer
	address string
	mutex   sync.Mutex // A test that holds it makes the receiver hang.
	spans   map[string]receivedSpan
}

type receivedSpan struct {
	*trace.Span
	service string
}

func startReceiver(t *testing.T) *receiver {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	r, service := &receiver{address: listener.Addr().String(), spans: map[string]receivedSpan{}}, grpc.NewServer()
	collector.RegisterTraceServiceServer(service, r)
	go func() { _ = service.Serve(listener) }()
	t.Cleanup(service.Stop)
	return r
}

func (r *receiver) flags(more ...string) []string {
	return append(more, "--enable-distributed-tracing", "--distributed-tracing-address=dns:///"+r.address,
		"--distributed-tracing-service-name=store")
}

func (r *receiver) Export(_ context.Context, batch *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for _, resource := range batch.ResourceSpans {
		service := ""
		for _, attribute := range resource.Resource.Attributes {
			if attribute.Key == "service.name" {
				service = attribute.Value.GetStringValue()
			}
		}
		for _, scope := range resource.ScopeSpans {
			for _, span := range scope.Spans {
				r.spans[string(span.SpanId)] = receivedSpan{span, service}
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// await waits for a span with this attribute, whose ancestors have these names, and returns it.
func (r *receiver) await(t *testing.T, attribute string, names ...string) (found receivedSpan) {
	t.Helper()
	eventually(t, func() error {
		r.mutex.Lock()
		defer r.mutex.Unlock()
		var seen [][]string
		for _, span := range r.spans {
			var line []string
			for at := span; at.Span != nil && slices.Equal(at.TraceId, span.TraceId); at = r.spans[string(at.ParentSpanId)] {
				line = append(line, at.service+" "+at.Name)
			}
			for _, it := range span.Attributes {
				if it.Key+"="+it.Value.GetStringValue() != attribute {
					continue
				} else if seen = append(seen, line); slices.Equal(line[:min(len(names), len(line))], names) {
					found = span
					return nil
				}
			}
		}
		return fmt.Errorf("the spans with %s are %q", attribute, seen)
	})
	return found
}

func TestTracingFollowsTheCaller(t *testing.T) {
	r := startReceiver(t)
	s := start(t, r.flags()...)
	const id = "0af7651916cd43dd8448eb211c80319c"
	for _, call := range [][2]string{{"unsampled", "-00"}, {"malformed", "-1"}, {"sampled", "-01"}} {
		ctx := metadata.AppendToOutgoingContext(s.context(), "traceparent", "00-"+id+"-b7ad6b7169203331"+call[1], "tracestate", "a=1, b=2")
		_, err := pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte(call[0])})
		must(t, err)
	}
	span := r.await(t, "range_begin=sampled", "store range", "store etcdserverpb.KV/Range")
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if parent := r.spans[string(span.ParentSpanId)]; hex.EncodeToString(span.TraceId) != id ||
		hex.EncodeToString(parent.ParentSpanId) != "b7ad6b7169203331" || len(r.spans) != 2 ||
		span.TraceState != "a=1,b=2" || parent.TraceState != span.TraceState {
		t.Errorf("the spans are %v", r.spans)
	}
}

func TestTracingNamesACancelledCall(t *testing.T) {
	r := startReceiver(t)
	s := start(t, r.flags("--distributed-tracing-sampling-rate=1000000")...)
	ctx, cancel := context.WithCancel(s.context())
	defer cancel()
	stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(ctx)
	must(t, err)
	must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	_, err = stream.Recv()
	must(t, err)
	cancel()
	r.await(t, "rpc.response.status_code=CANCELLED", "store etcdserverpb.Lease/LeaseKeepAlive")
}

func TestTracingOutlastsAHangingReceiver(t *testing.T) {
	r := startReceiver(t)
	s := start(t, r.flags("--distributed-tracing-sampling-rate=1000000")...)
	r.mutex.Lock()
	for range 5000 {
		_, err := pb.NewKVClient(s.conn).Range(s.context(), &pb.RangeRequest{Key: []byte("a"), Serializable: true})
		must(t, err)
	}
	r.mutex.Unlock()
	if dropped := sum(pick(s.scrapeRows(), "ringbolt_tracing_dropped_calls_total")); judge != "etcd" && !(dropped > 0) {
		t.Errorf("%v calls were dropped", dropped)
	}
	r.await(t, "range_begin=a", "store range")
	for range 100 {
		s.call("Put", `key:"b" value:"confidential"`)
	}
	if span := r.await(t, "key=b", "store put", "store etcdserverpb.KV/Put"); strings.Contains(span.String(), "confidential") {
		t.Errorf("the span has the value: %v", span)
	}
}

func TestTracingJoinsTheAPIServer(t *testing.T) {
	needAPIServer(t)
	r, config := startReceiver(t), filepath.Join(t.TempDir(), "tracing.yaml")
	must(t, os.WriteFile(config, fmt.Appendf(nil, "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n"+
		"endpoint: %s\nsamplingRatePerMillion: 1000000\n", r.address), 0o600))
	api := startAPIServer(t, start(t, r.flags()...), "--tracing-config-file="+config)
	eventually(t, func() error { return api.createPod("default", "traced") })
	r.await(t, "compare_first_key=/registry/pods/default/traced",
		"store txn", "store etcdserverpb.KV/Txn", "apiserver etcdserverpb.KV/Txn", "apiserver Create etcd3")
}
