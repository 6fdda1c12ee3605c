package contract

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip"
)

// What clients do that no rule asks of them.

// TestAuthorities: whatever authority a client names, it is served. clientv3
// 3.5.0 names the first of these, others the second.
func TestAuthorities(t *testing.T) {
	s := start(t)
	for _, name := range []string{
		"#initially=[127.0.0.1:2379]", "/var/run/etcd.sock", "%2Fvar%2Frun%2Fetcd.sock", "a_b:2379",
		"127.0.0.1:2379,127.0.0.2:2379", "[fe80::1%eth0]:2379", "[::1]:2379",
	} {
		conn, err := grpc.NewClient("passthrough:///"+s.address, grpc.WithAuthority(name),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		must(t, err)
		for range 3 {
			if _, err := pb.NewKVClient(conn).Put(s.context(), &pb.PutRequest{Key: []byte("a")}); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		must(t, conn.Close())
	}
	for _, fields := range [][]hpack.HeaderField{
		{{Name: ":authority", Value: ""}},
		{{Name: "host", Value: "127.0.0.1:2379"}},
	} {
		if got := s.bare(fields...)["grpc-status"]; got != "0" {
			t.Errorf("%v: status %s", fields, got)
		}
	}
}

// bare asks for a key with headers that no gRPC client would let through, and
// gives all headers of the answer.
func (s *server) bare(fields ...hpack.HeaderField) map[string]string {
	s.t.Helper()
	conn, err := net.Dial("tcp", s.address)
	must(s.t, err)
	defer conn.Close()
	must(s.t, conn.SetDeadline(time.Now().Add(15*time.Second)))
	var block, sent bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range append([]hpack.HeaderField{
		{Name: ":method", Value: "POST"}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: "/etcdserverpb.KV/Range"},
	}, append(fields, hpack.HeaderField{Name: "content-type", Value: "application/grpc"})...) {
		must(s.t, encoder.WriteField(field))
	}
	sent.WriteString(http2.ClientPreface)
	framer := http2.NewFramer(&sent, conn)
	framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	must(s.t, framer.WriteSettings())
	must(s.t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true}))
	must(s.t, framer.WriteData(1, true, []byte("\x00\x00\x00\x00\x03\n\x01a")))
	_, err = conn.Write(sent.Bytes())
	must(s.t, err)
	got := map[string]string{}
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			s.t.Fatalf("no answer to %v: %v", fields, err)
		}
		switch frame := frame.(type) {
		case *http2.MetaHeadersFrame:
			for _, field := range frame.Fields {
				got[field.Name] = field.Value
			}
			if frame.StreamEnded() {
				return got
			}
		case *http2.RSTStreamFrame:
			got["reset"] = frame.ErrCode.String()
			return got
		}
	}
}

// renamed is protobuf under another name.
type renamed struct{ encoding.CodecV2 }

func (renamed) Name() string { return "other" }

// TestCompression: a client that compresses is answered in kind, on streams as
// well. Small messages that expand to large ones are refused.
func TestCompression(t *testing.T) {
	encoding.RegisterCodecV2(renamed{encoding.GetCodecV2("proto")})
	s := start(t)
	zip := grpc.UseCompressor(gzip.Name)
	kv := pb.NewKVClient(s.conn)
	large := bytes.Repeat([]byte("large "), 200_000)
	_, err := kv.Put(s.context(), &pb.PutRequest{Key: []byte("large"), Value: large}, zip)
	must(t, err)
	found, err := kv.Range(s.context(), &pb.RangeRequest{Key: []byte("large")}, zip, grpc.CallContentSubtype("other"))
	must(t, err)
	if !bytes.Equal(found.Kvs[0].Value, large) {
		t.Errorf("got %d bytes", len(found.Kvs[0].Value))
	}
	watch, err := pb.NewWatchClient(s.conn).Watch(s.context(), zip)
	must(t, err)
	must(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte("large"), StartRevision: 2}}}))
	for events := 0; events == 0; {
		answer, err := watch.Recv()
		must(t, err)
		events = len(answer.Events)
	}
	_, err = kv.Put(s.context(), &pb.PutRequest{Key: []byte("large"), Value: make([]byte, 3<<20)}, zip)
	want := "ResourceExhausted: grpc: received message after decompression larger than max 2097152"
	if got := s.outcome(nil, err); got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
	got := s.bare(hpack.HeaderField{Name: ":authority", Value: "a"}, hpack.HeaderField{Name: "grpc-encoding", Value: "gzip"})
	if got["grpc-status"] != "0" || got["grpc-encoding"] != "gzip" {
		t.Errorf("headers %v", got)
	}
	got = s.bare(hpack.HeaderField{Name: ":authority", Value: "a"}, hpack.HeaderField{Name: "grpc-encoding", Value: "snappy"})
	if got["grpc-status"] != "12" || got["grpc-message"] != `grpc: Decompressor is not installed for grpc-encoding "snappy"` {
		t.Errorf("headers %v", got)
	}
}

// TestStall: reads that are cancelled while the server stands still take no
// watch on the same connection with them.
func TestStall(t *testing.T) {
	s := start(t)
	watch, err := pb.NewWatchClient(s.conn).Watch(s.context())
	must(t, err)
	must(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{
		CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}}))
	_, err = watch.Recv()
	must(t, err)
	thaw := s.freeze()
	ctx, cancel := context.WithCancel(s.context())
	var calls sync.WaitGroup
	for range 200 {
		calls.Go(func() { _, _ = pb.NewKVClient(s.conn).Range(ctx, &pb.RangeRequest{Key: []byte("a")}) })
	}
	time.Sleep(100 * time.Millisecond) // They must be sent before they are cancelled.
	cancel()
	calls.Wait()
	thaw()
	_, err = pb.NewKVClient(s.conn).Put(s.context(), &pb.PutRequest{Key: []byte("a")})
	must(t, err)
	if answer, err := watch.Recv(); err != nil || len(answer.Events) != 1 {
		t.Errorf("the watch says %v, %v", answer, err)
	}
}

// TestSecurePings: over TLS a client may ping as often as it likes.
func TestSecurePings(t *testing.T) {
	t.Parallel()
	s := newServer(t, executable, "judged", nil)
	s.cluster = "judged=http://" + s.peer
	secure, ca := freeAddress(t), newAuthority(t)
	own := ca.pair("server")
	key, err := x509.MarshalECPrivateKey(own.PrivateKey.(*ecdsa.PrivateKey))
	must(t, err)
	s.flags = []string{
		"--listen-client-urls=http://" + s.address + ",https://" + secure,
		"--cert-file=" + ca.write(filepath.Join(s.dir, "crt"), "CERTIFICATE", own.Certificate[0]),
		"--key-file=" + ca.write(filepath.Join(s.dir, "key"), "EC PRIVATE KEY", key),
	}
	s.run()
	t.Cleanup(s.kill)
	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	conn, err := tls.Dial("tcp", secure, &tls.Config{RootCAs: roots, NextProtos: []string{"h2"}})
	must(t, err)
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(15*time.Second)))
	_, err = conn.Write([]byte(http2.ClientPreface))
	must(t, err)
	framer := http2.NewFramer(conn, conn)
	must(t, framer.WriteSettings())
	for answered := 0; answered < 20; {
		must(t, framer.WritePing(false, [8]byte{byte(answered)}))
		for pong := false; !pong; {
			frame, err := framer.ReadFrame()
			must(t, err)
			if goAway, ok := frame.(*http2.GoAwayFrame); ok {
				t.Fatalf("GOAWAY %q after %d pings", goAway.DebugData(), answered)
			}
			_, pong = frame.(*http2.PingFrame)
		}
		answered++
	}
}

// TestWebSocket: the streams of the API in JSON, both ways.
func TestWebSocket(t *testing.T) {
	s := start(t, "--cors=http://page.example:80")
	_, err := pb.NewLeaseClient(s.conn).LeaseGrant(s.context(), &pb.LeaseGrantRequest{ID: 7, TTL: 500})
	must(t, err)
	own := []string{"cluster_id", "member_id", "raft_term"}
	for _, row := range []struct {
		path      string
		said, got []string
	}{
		{"/v3/watch",
			[]string{`{"create_request":{"key":"YQ=="}}`, `{"progress_request":{}}`, `{"cancel_request":{"watch_id":"0"}}`},
			[]string{
				`{"result":{"created":true,"header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"}}}`,
				`{"result":{"header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"},"watch_id":"-1"}}`,
				`{"result":{"canceled":true,"header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"}}}`,
			}},
		{"/v3/lease/keepalive", []string{`{"ID":7}`, `{"ID":"7"}`}, []string{
			`{"result":{"ID":"7","TTL":"500","header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"}}}`,
			`{"result":{"ID":"7","TTL":"500","header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"}}}`,
		}},
		{"/v3/kv/range", []string{`{"key":"YQ=="}`}, []string{
			`{"header":{"cluster_id":"*","member_id":"*","raft_term":"*","revision":"1"}}`,
		}},
	} {
		if judge == "etcd" && row.path == "/v3/kv/range" {
			continue // It waits for an end that a WebSocket does not have.
		}
		conn, err := websocket.Dial("ws://"+s.address+row.path, "", "http://page.example:80")
		must(t, err)
		must(t, conn.SetDeadline(time.Now().Add(15*time.Second)))
		for i, said := range row.said {
			must(t, websocket.Message.Send(conn, said))
			var got string
			must(t, websocket.Message.Receive(conn, &got))
			if got = plain(t, got, own...); got != row.got[i] {
				t.Errorf("%s %s:\n got %s\nwant %s", row.path, said, got, row.got[i])
			}
		}
		must(t, conn.Close())
	}
}

// TestOneWrite: the answer to a probe leaves in one piece, so a client that
// hangs up after the first read has all of it.
func TestOneWrite(t *testing.T) {
	s := start(t)
	for path, end := range map[string]string{"/health": "}", "/livez": "ok\n", "/readyz": "ok\n", "/version": "}"} {
		conn, err := net.Dial("tcp", s.address)
		must(t, err)
		_, err = fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
		must(t, err)
		answer := make([]byte, 4096)
		n, err := conn.Read(answer)
		must(t, err)
		if got := string(answer[:n]); !strings.HasPrefix(got, "HTTP/1.1 200 OK\r\n") || !strings.HasSuffix(got, end) {
			t.Errorf("%s: the first read brings %q", path, got)
		}
		must(t, conn.Close())
	}
}

// TestTrailers: headers after a body in chunks are passed over, and the
// connection goes on.
func TestTrailers(t *testing.T) {
	s := start(t)
	conn, err := net.Dial("tcp", s.address)
	must(t, err)
	defer conn.Close()
	reader := bufio.NewReader(conn)
	for range 2 {
		_, err = io.WriteString(conn, "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: Checksum\r\n\r\n"+
			"e\r\n{\"key\":\"YQ==\"}\r\n0\r\nChecksum: 1\r\n\r\n")
		must(t, err)
		answer, err := http.ReadResponse(reader, nil)
		must(t, err)
		_, err = io.Copy(io.Discard, answer.Body)
		must(t, err)
		if answer.StatusCode != 200 {
			t.Errorf("status %s", answer.Status)
		}
	}
}

// TestEmptyStore: an empty store has a size, which JSON would leave out if it
// were zero.
func TestEmptyStore(t *testing.T) {
	s := start(t)
	_, _, text := s.post("/v3/maintenance/status", "{}")
	for _, name := range []string{"dbSize", "dbSizeInUse"} {
		if !strings.Contains(text, `"`+name+`":"`) {
			t.Errorf("no %s in %s", name, text)
		}
	}
}
