package contract

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestJoinWithOtherSpellings(t *testing.T) {
	first := start(t)
	// etcd looks up every name but "localhost".
	byName := func(address string) string { return "http://" + strings.Replace(address, "127.0.0.1", "LOCALHOST", 1) }
	for _, isAdvertised := range []bool{true, false} {
		s := newServer(t, executable, "joiner", nil)
		members := pb.NewClusterClient(first.conn)
		var added *pb.MemberAddResponse
		eventually(t, func() (err error) {
			added, err = members.MemberAdd(first.context(), &pb.MemberAddRequest{PeerURLs: []string{"http://" + s.peer}, IsLearner: true})
			return err
		})
		s.words = []string{
			"--name=joiner", "--data-dir=" + filepath.Join(s.dir, "data"), "--initial-cluster-state=existing",
			"--listen-client-urls=http://" + s.address, "--advertise-client-urls=http://" + s.address,
			"--listen-peer-urls=http://" + s.peer, "--initial-cluster=judged=" + byName(first.peer) + ",joiner=" + byName(s.peer),
		}
		if isAdvertised {
			s.words = append(s.words, "--initial-advertise-peer-urls="+byName(s.peer))
		}
		s.launch()
		t.Cleanup(s.kill)
		conn := dial(t, s.address)
		eventually(t, func() error {
			status, err := pb.NewMaintenanceClient(conn).Status(first.context(), &pb.StatusRequest{})
			if err == nil && status.Header.MemberId != added.Member.ID {
				return fmt.Errorf("it has joined as member %x", status.Header.MemberId)
			}
			return err
		})
		_, err := members.MemberRemove(first.context(), &pb.MemberRemoveRequest{ID: added.Member.ID})
		must(t, err)
	}
}

// endTLS serves TLS in front of a plain address, and returns its own.
func endTLS(t *testing.T, pair tls.Certificate, behind string) string {
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}})
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for caller, err := listener.Accept(); err == nil; caller, err = listener.Accept() {
			go func() {
				defer caller.Close()
				if caller.(*tls.Conn).Handshake() != nil {
					return
				}
				if member, err := net.Dial("tcp", behind); err == nil {
					go func() { _, _ = io.Copy(member, caller); _ = member.Close() }()
					_, _ = io.Copy(caller, member)
				}
			}()
		}
	}()
	return listener.Addr().String()
}

// behindProxies makes two members without certificates, which trust one CA.
func behindProxies(t *testing.T, trusted, signer *authority) []*server {
	members, proxies := newCluster(t, 2), map[*server]string{}
	for _, s := range members {
		proxies[s] = "https://" + endTLS(t, signer.pair("proxy"), s.peer)
	}
	advertise(members, func(s *server) string { return proxies[s] })
	file := trusted.write(filepath.Join(t.TempDir(), "ca.crt"), "CERTIFICATE", trusted.cert.Raw)
	for _, s := range members {
		s.flags = []string{"--initial-advertise-peer-urls=" + proxies[s], "--peer-trusted-ca-file=" + file}
	}
	return members
}

func TestMembersBehindProxiesNeedNoCertificate(t *testing.T) {
	ca := newAuthority(t)
	exchange(t, runCluster(t, behindProxies(t, ca, ca)), "proxied")
}

func TestMembersWithoutCertificateStillVerifyTheProxy(t *testing.T) {
	s := behindProxies(t, newAuthority(t), newAuthority(t))[0]
	s.launch()
	eventually(t, func() error {
		if text := s.log.text(); !strings.Contains(text, "unknown authority") {
			return fmt.Errorf("no certificate was refused: %s", text)
		}
		return nil
	})
}

func TestLogTellsThePortsThatTheKernelChose(t *testing.T) {
	t.Parallel()
	s, anyPort := newServer(t, executable, "judged", nil), "http://127.0.0.1:0"
	s.words = []string{
		"--data-dir=" + filepath.Join(s.dir, "data"), "--listen-client-urls=" + anyPort, "--advertise-client-urls=" + anyPort,
		"--listen-peer-urls=" + anyPort, "--listen-metrics-urls=" + anyPort,
	}
	s.launch()
	t.Cleanup(s.kill)
	for message, path := range map[string]string{"serving client traffic": "/health", "serving peer traffic": "/version", "serving metrics": "/metrics"} {
		if message == "serving metrics" && judge == "etcd" {
			continue // It repeats the flag.
		}
		var entry struct{ Msg, Address string }
		eventually(t, func() error {
			for line := range strings.Lines(s.log.text()) {
				if json.Unmarshal([]byte(line), &entry) == nil && strings.HasPrefix(entry.Msg, message) {
					return nil
				}
			}
			return fmt.Errorf("no line says %q", message)
		})
		if message != "serving metrics" {
			entry.Address = "http://" + entry.Address
		}
		fetch(t, entry.Address+path, 200)
	}
}
