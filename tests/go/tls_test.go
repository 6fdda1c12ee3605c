package contract

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// authority signs certificates for both ends, on P-521 as etcd's own are.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	next int64
}

func newAuthority(t *testing.T) *authority {
	a := &authority{t: t, next: 1}
	a.cert, a.key = a.make(&x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign,
	})
	return a
}

func (a *authority) make(template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	key, err := ecdsa.GenerateKey(elliptic.P521(), rand.Reader)
	must(a.t, err)
	template.SerialNumber = big.NewInt(a.next)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
	a.next++
	parent, signer := a.cert, a.key
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	must(a.t, err)
	cert, err := x509.ParseCertificate(der)
	must(a.t, err)
	return cert, key
}

func (a *authority) pair(name string) tls.Certificate {
	cert, key := a.make(&x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	return tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}
}

func (a *authority) write(path, label string, der []byte) string {
	must(a.t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}), 0o600))
	return path
}

// shared issues one certificate for all members and clients, and writes it to a folder. It returns
// the servers' flags for both ports and the clients' configuration.
func (a *authority) shared(folder string) ([]string, *tls.Config) {
	pair := a.pair("kubernetes")
	secret, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	must(a.t, err)
	cert := a.write(filepath.Join(folder, "kubernetes.pem"), "CERTIFICATE", pair.Certificate[0])
	key := a.write(filepath.Join(folder, "kubernetes-key.pem"), "PRIVATE KEY", secret)
	trusted := a.write(filepath.Join(folder, "ca.pem"), "CERTIFICATE", a.cert.Raw)
	roots := x509.NewCertPool()
	roots.AddCert(a.cert)
	return []string{
		"--cert-file=" + cert, "--key-file=" + key,
		"--peer-cert-file=" + cert, "--peer-key-file=" + key,
		"--trusted-ca-file=" + trusted, "--peer-trusted-ca-file=" + trusted,
		"--peer-client-cert-auth", "--client-cert-auth",
	}, &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

// A client's certificate lets it in, and says which user it is.
func TestClientCertificates(t *testing.T) {
	t.Parallel()
	s := newServer(t, executable, "judged", nil)
	s.cluster = "judged=http://" + s.peer
	secure, ca := freeAddress(t), newAuthority(t)
	own := ca.pair("server")
	key, err := x509.MarshalECPrivateKey(own.PrivateKey.(*ecdsa.PrivateKey))
	must(t, err)
	file := func(name string) string { return filepath.Join(s.dir, name) }
	s.flags = []string{
		"--listen-client-urls=http://" + s.address + ",https://" + secure,
		"--cert-file=" + ca.write(file("server.crt"), "CERTIFICATE", own.Certificate[0]),
		"--key-file=" + ca.write(file("server.key"), "EC PRIVATE KEY", key),
		"--trusted-ca-file=" + ca.write(file("ca.crt"), "CERTIFICATE", ca.cert.Raw),
		"--client-cert-auth",
	}
	s.run()
	t.Cleanup(s.kill)

	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	client := func(names ...string) *clientv3.Client {
		config := s.clientConfig()
		config.Endpoints = []string{"https://" + secure}
		config.TLS = &tls.Config{RootCAs: roots}
		for _, name := range names {
			config.TLS.Certificates = append(config.TLS.Certificates, ca.pair(name))
		}
		c, err := clientv3.New(config)
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	put := func(c *clientv3.Client, key string) error {
		_, err := c.Put(s.context(), key, "v")
		return err
	}
	alice, bob := client("alice"), client("bob")
	must(t, put(alice, "other/a"))
	// The client tries again for as long as it may.
	ctx, cancel := context.WithTimeout(s.context(), time.Second)
	defer cancel()
	if _, err := client().Put(ctx, "a", "v"); err == nil {
		t.Error("a client without a certificate was let in")
	}

	admin := s.client()
	_, err = admin.UserAdd(s.context(), "root", "secret")
	must(t, err)
	_, err = admin.UserGrantRole(s.context(), "root", "root")
	must(t, err)
	_, err = admin.UserAddWithOptions(s.context(), "alice", "", &clientv3.UserAddOptions{NoPassword: true})
	must(t, err)
	_, err = admin.RoleAdd(s.context(), "writer")
	must(t, err)
	_, err = admin.RoleGrantPermission(s.context(), "writer", "own/", clientv3.GetPrefixRangeEnd("own/"),
		clientv3.PermissionType(clientv3.PermReadWrite))
	must(t, err)
	_, err = admin.UserGrantRole(s.context(), "alice", "writer")
	must(t, err)
	_, err = admin.AuthEnable(s.context())
	must(t, err)

	must(t, put(alice, "own/a"))
	for name, err := range map[string]error{"alice elsewhere": put(alice, "other/a"), "bob": put(bob, "own/a")} {
		if err == nil || err.Error() != "etcdserver: permission denied" {
			t.Errorf("%s: %v", name, err)
		}
	}
}
