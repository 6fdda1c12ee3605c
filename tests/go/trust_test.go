package contract

import (
	"bufio"
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// trustRow is a certificate with all that stands around it, and whether it is
// trusted: as a client's by the server, and as a server's by etcdctl.
type trustRow struct {
	name string
	// make gives the chain that is shown, and the certificates that the other
	// side trusts.
	make           func(p *pki) (shown, trusted []*issued)
	client, server bool
	stricter       string // why Ringbolt refuses it all the same
	old            bool   // it cannot be shown in TLS 1.3
	host           string // where etcdctl calls, if not 127.0.0.1
}

// issued is a certificate with its key.
type issued struct {
	*x509.Certificate
	key crypto.Signer
}

// pki makes the certificates of a row. Their names are the row's own, so that
// the certificates of all rows can be trusted together.
type pki struct {
	t    *testing.T
	name string
	made int64
}

type change func(*x509.Certificate)

func (p *pki) issue(by *issued, key crypto.Signer, template *x509.Certificate, changes []change) *issued {
	p.t.Helper()
	p.made++
	template.SerialNumber = big.NewInt(p.made)
	template.Subject = pkix.Name{CommonName: fmt.Sprintf("%s %d", p.name, p.made)}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	for _, change := range changes {
		change(template)
	}
	if by == nil {
		by = &issued{template, key}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, by.Certificate, key.Public(), by.key)
	must(p.t, err)
	cert, err := x509.ParseCertificate(der)
	must(p.t, err)
	return &issued{cert, key}
}

func (p *pki) authorityOf(key crypto.Signer, by *issued, changes ...change) *issued {
	return p.issue(by, key, &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, changes)
}

func (p *pki) authority(by *issued, changes ...change) *issued {
	return p.authorityOf(p256(), by, changes...)
}

func (p *pki) leafOf(key crypto.Signer, by *issued, changes ...change) *issued {
	return p.issue(by, key, &x509.Certificate{
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}, changes)
}

func (p *pki) leaf(by *issued, changes ...change) *issued {
	return p.leafOf(p256(), by, changes...)
}

// first gives a certificate of X.509's first version, which has no extensions.
func (p *pki) first(by *issued) *issued {
	key := p256()
	template := p.issue(nil, key, &x509.Certificate{}, nil)
	if by == nil {
		by = template
	}
	algorithm := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}}
	body, err := asn1.Marshal(struct {
		Serial          *big.Int
		Algorithm       pkix.AlgorithmIdentifier
		Issuer          asn1.RawValue
		Validity        struct{ NotBefore, NotAfter time.Time }
		Subject, Public asn1.RawValue
	}{
		template.SerialNumber, algorithm, asn1.RawValue{FullBytes: by.RawSubject},
		struct{ NotBefore, NotAfter time.Time }{template.NotBefore, template.NotAfter},
		asn1.RawValue{FullBytes: template.RawSubject}, asn1.RawValue{FullBytes: template.RawSubjectPublicKeyInfo},
	})
	must(p.t, err)
	sum := sha256.Sum256(body)
	signature, err := by.key.Sign(rand.Reader, sum[:], crypto.SHA256)
	must(p.t, err)
	der, err := asn1.Marshal(struct {
		Body      asn1.RawValue
		Algorithm pkix.AlgorithmIdentifier
		Signature asn1.BitString
	}{asn1.RawValue{FullBytes: body}, algorithm, asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}})
	must(p.t, err)
	cert, err := x509.ParseCertificate(der)
	must(p.t, err)
	return &issued{cert, key}
}

// newKey makes a key of some kind.
type newKey func() crypto.Signer

func curve(of elliptic.Curve) newKey {
	return func() crypto.Signer {
		key, err := ecdsa.GenerateKey(of, rand.Reader)
		if err != nil {
			panic(err)
		}
		return key
	}
}

func edwards() crypto.Signer {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		panic(err)
	}
	return key
}

// rsaOf gives one key for all, since such keys take long to make.
func rsaOf(bits int) newKey {
	return sync.OnceValue(func() crypto.Signer {
		key, err := rsa.GenerateKey(rand.Reader, bits)
		if err != nil {
			panic(err)
		}
		return key
	})
}

var (
	p256    = curve(elliptic.P256())
	rsa1024 = rsaOf(1024)
	rsa2048 = rsaOf(2048)
)

// Changes of a certificate.
var (
	expired change = func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }
	early   change = func(c *x509.Certificate) { c.NotBefore = time.Now().Add(30 * time.Minute) }
	marked  change = func(c *x509.Certificate) { c.IsCA, c.BasicConstraintsValid = true, true }
)

func usages(usages ...x509.ExtKeyUsage) change {
	return func(c *x509.Certificate) { c.ExtKeyUsage = usages }
}

func keyUsage(usage x509.KeyUsage) change {
	return func(c *x509.Certificate) { c.KeyUsage = usage }
}

func signature(algorithm x509.SignatureAlgorithm) change {
	return func(c *x509.Certificate) { c.SignatureAlgorithm = algorithm }
}

func lengthMax(length int) change {
	return func(c *x509.Certificate) { c.MaxPathLen, c.MaxPathLenZero = length, length == 0 }
}

func named(names ...string) change {
	return func(c *x509.Certificate) { c.IPAddresses, c.DNSNames = nil, names }
}

func extension(critical bool, value string, id ...int) change {
	return func(c *x509.Certificate) {
		c.ExtraExtensions = append(c.ExtraExtensions, pkix.Extension{Id: id, Critical: critical, Value: []byte(value)})
	}
}

func network(text string) []*net.IPNet {
	_, network, err := net.ParseCIDR(text)
	if err != nil {
		panic(err)
	}
	return []*net.IPNet{network}
}

func list(certs ...*issued) []*issued { return certs }

// below gives a row of a leaf that an authority signed.
func below(authority, leaf []change) func(p *pki) (shown, trusted []*issued) {
	return func(p *pki) (shown, trusted []*issued) {
		ca := p.authority(nil, authority...)
		return list(p.leaf(ca, leaf...)), list(ca)
	}
}

// between gives a row of a leaf below an authority that a trusted one signed.
func between(upper, lower, leaf []change) func(p *pki) (shown, trusted []*issued) {
	return func(p *pki) (shown, trusted []*issued) {
		root := p.authority(nil, upper...)
		middle := p.authority(root, lower...)
		return list(p.leaf(middle, leaf...), middle), list(root)
	}
}

// alone gives a row of a certificate that signs itself and is trusted itself.
func alone(changes ...change) func(p *pki) (shown, trusted []*issued) {
	return func(p *pki) (shown, trusted []*issued) {
		own := p.leaf(nil, changes...)
		return list(own), list(own)
	}
}

func by(changes ...change) []change { return changes }

const directory = "\x30\x15\xa0\x13\x30\x11\xa4\x0f\x30\x0d\x31\x0b\x30\x09\x06\x03\x55\x04\x06\x13\x02DE"

var trustRows = []trustRow{
	{name: "plain", make: below(nil, nil), client: true, server: true},

	// Certificates that sign themselves.
	{name: "trusted itself", make: alone(), client: true, server: true},
	{name: "trusted itself and marked as an authority", make: alone(marked), client: true, server: true},
	{name: "as openssl makes it", make: alone(marked, usages(), keyUsage(0)), client: true, server: true},
	{name: "as auto-tls makes it", make: alone(marked, usages(x509.ExtKeyUsageServerAuth)), server: true},
	{name: "trusted itself and expired", make: alone(expired)},
	{name: "unknown", make: func(p *pki) (shown, trusted []*issued) { return list(p.leaf(nil)), list(p.leaf(nil)) }},
	{name: "leaf marked as an authority", make: below(nil, by(marked)), client: true, server: true},

	// Dates.
	{name: "expired", make: below(nil, by(expired))},
	{name: "early", make: below(nil, by(early))},
	{name: "expired authority", make: below(by(expired), nil)},
	{name: "early authority", make: below(by(early), nil)},
	{name: "expired between", make: between(nil, by(expired), nil)},
	{name: "early between", make: between(nil, by(early), nil)},
	{name: "expired authority above", make: between(by(expired), nil, nil)},
	{name: "renewed authority", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		old := p.authority(nil, expired)
		renewed := p.authorityOf(old.key, nil, func(c *x509.Certificate) { c.Subject = old.Subject })
		return list(p.leaf(old)), list(old, renewed)
	}},
	{name: "another authority of this name", make: func(p *pki) (shown, trusted []*issued) {
		ca := p.authority(nil)
		return list(p.leaf(ca)), list(p.authority(nil, func(c *x509.Certificate) { c.Subject = ca.Subject }))
	}},

	// Usages.
	{name: "no extended usages", make: below(nil, by(usages())), client: true, server: true},
	{name: "for servers", make: below(nil, by(usages(x509.ExtKeyUsageServerAuth))), server: true},
	{name: "for clients", make: below(nil, by(usages(x509.ExtKeyUsageClientAuth))), client: true},
	{name: "for anything", make: below(nil, by(usages(x509.ExtKeyUsageAny))), client: true, server: true},
	{name: "for code", make: below(nil, by(usages(x509.ExtKeyUsageCodeSigning)))},
	{name: "authority for clients", make: below(by(usages(x509.ExtKeyUsageClientAuth)), nil), client: true},
	{name: "between for servers", make: between(nil, by(usages(x509.ExtKeyUsageServerAuth)), nil), server: true},
	{name: "key for encryption", make: below(nil, by(keyUsage(x509.KeyUsageKeyEncipherment))), client: true, server: true},
	{name: "authority whose key signs no certificates", make: below(by(keyUsage(x509.KeyUsageDigitalSignature)), nil)},
	{name: "authority without key usages", make: below(by(keyUsage(0)), nil), client: true, server: true},
	{name: "authority that is marked as none", make: below(by(func(c *x509.Certificate) { c.IsCA = false }), nil)},
	{name: "authority without a mark", make: below(by(func(c *x509.Certificate) { c.IsCA, c.BasicConstraintsValid = false, false }), nil)},
	{name: "between that is marked as none", make: between(nil, by(func(c *x509.Certificate) { c.IsCA = false }), nil)},

	// Chains.
	{name: "one between", make: between(nil, nil, nil), client: true, server: true},
	{name: "missing between", make: func(p *pki) (shown, trusted []*issued) {
		root := p.authority(nil)
		return list(p.leaf(p.authority(root))), list(root)
	}},
	{name: "trusted between without its authority", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		middle := p.authority(p.authority(nil))
		return list(p.leaf(middle)), list(middle)
	}},
	{name: "long and in disorder", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		root := p.authority(nil)
		last, chain := root, list(p.authority(nil), root)
		for range 8 {
			last = p.authority(last)
			chain = append(chain, last)
		}
		return append(list(p.leaf(last)), chain...), list(root)
	}},
	{name: "needless between that is expired and odd", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		root := p.authority(nil)
		return list(p.leaf(root), p.authority(root, expired, extension(true, "\x05\x00", 1, 2, 3))), list(root)
	}},
	{name: "authorities that sign each other", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		root, one := p.authority(nil), p.authority(nil)
		two := p.authority(one)
		again := p.authorityOf(one.key, two, func(c *x509.Certificate) { c.Subject = one.Subject })
		signed := p.authorityOf(one.key, root, func(c *x509.Certificate) { c.Subject = one.Subject })
		return list(p.leaf(one), again, two, signed), list(root)
	}},
	{name: "length allowed", make: between(by(lengthMax(1)), by(lengthMax(0)), nil), client: true, server: true},
	{name: "length forbidden", make: between(by(lengthMax(0)), nil, nil)},

	// Constraints of names.
	{name: "address permitted", make: below(by(func(c *x509.Certificate) { c.PermittedIPRanges = network("127.0.0.0/8") }), nil), client: true, server: true},
	{name: "address not permitted", make: below(by(func(c *x509.Certificate) { c.PermittedIPRanges = network("10.0.0.0/8") }), nil)},
	{name: "address excluded", make: between(nil, by(func(c *x509.Certificate) { c.ExcludedIPRanges = network("127.0.0.0/8") }), nil)},
	{name: "domain permitted", host: "localhost", client: true, server: true,
		make: below(by(func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"localhost"} }), by(named("localhost", "a.localhost")))},
	{name: "domain not permitted", host: "localhost",
		make: below(by(func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"localhost"} }), by(named("localhost", "example.org")))},
	{name: "domain excluded by a wildcard", host: "localhost",
		make: below(by(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"a.example.org"} }), by(named("localhost", "*.example.org")))},
	{name: "constraint of another kind", make: below(by(extension(false, directory, 2, 5, 29, 30)), nil), client: true, server: true},
	{name: "critical constraint of another kind", make: below(by(extension(true, directory, 2, 5, 29, 30)), nil)},

	// Names of servers.
	{name: "only a common name", client: true, make: below(nil, by(named(), func(c *x509.Certificate) { c.Subject.CommonName = "127.0.0.1" }))},
	{name: "address as a domain", make: below(nil, by(named("127.0.0.1"))), client: true},
	{name: "domain", host: "localhost", make: below(nil, by(named("LocalHost"))), client: true, server: true},
	{name: "another domain", host: "localhost", make: below(nil, by(named("example.org", "*.localhost", "*"))), client: true},

	// Extensions.
	{name: "unknown extension", make: below(nil, by(extension(false, "\x05\x00", 1, 2, 3))), client: true, server: true},
	{name: "unknown critical extension", make: below(nil, by(extension(true, "\x05\x00", 1, 2, 3)))},
	{name: "authority with an unknown critical extension", make: below(by(extension(true, "\x05\x00", 1, 2, 3)), nil)},
	{name: "critical policies", make: below(nil, by(extension(true, "\x30\x06\x30\x04\x06\x02\x2a\x03", 2, 5, 29, 32))), client: true, server: true},
	{name: "policies demanded and there", client: true, server: true, stricter: "policies are not checked",
		make: between(nil, by(extension(true, "\x30\x03\x80\x01\x00", 2, 5, 29, 36), extension(false, "\x30\x06\x30\x04\x06\x02\x2a\x03", 2, 5, 29, 32)),
			by(extension(false, "\x30\x06\x30\x04\x06\x02\x2a\x03", 2, 5, 29, 32)))},
	{name: "policies demanded and missing", make: between(nil, by(extension(true, "\x30\x03\x80\x01\x00", 2, 5, 29, 36)), nil)},

	// The first version.
	{name: "first version", client: true, make: func(p *pki) (shown, trusted []*issued) {
		ca := p.authority(nil)
		return list(p.first(ca)), list(ca)
	}},
	{name: "authority of the first version", client: true, server: true, make: func(p *pki) (shown, trusted []*issued) {
		ca := p.first(nil)
		return list(p.leaf(ca)), list(ca)
	}},
	{name: "between of the first version", make: func(p *pki) (shown, trusted []*issued) {
		root := p.authority(nil)
		middle := p.first(root)
		return list(p.leaf(middle), middle), list(root)
	}},

	// Keys and signatures.
	{name: "P-224", make: keys(curve(elliptic.P224()), p256), client: true, server: true, old: true, stricter: "aws-lc has no P-224"},
	{name: "P-384", make: keys(curve(elliptic.P384()), p256), client: true, server: true},
	{name: "P-521", make: keys(curve(elliptic.P521()), p256), client: true, server: true},
	{name: "Ed25519", make: keys(edwards, p256), client: true, server: true},
	{name: "RSA of 2048 bits", make: keys(rsa2048, p256), client: true, server: true},
	{name: "RSA of 1024 bits", make: keys(rsa1024, p256), client: true, server: true, stricter: "short RSA keys can be broken"},
	{name: "authority on P-224", make: keys(p256, curve(elliptic.P224())), client: true, server: true, stricter: "aws-lc has no P-224"},
	{name: "authority on P-384 with SHA-512", make: keys(p256, curve(elliptic.P384()), signature(x509.ECDSAWithSHA512)), client: true, server: true},
	{name: "authority on P-521", make: keys(p256, curve(elliptic.P521())), client: true, server: true},
	{name: "authority with Ed25519", make: keys(p256, edwards), client: true, server: true},
	{name: "authority with RSA", make: keys(p256, rsa2048), client: true, server: true},
	{name: "authority with RSA-PSS", make: keys(p256, rsa2048, signature(x509.SHA384WithRSAPSS)), client: true, server: true},
	{name: "authority with RSA of 1024 bits", make: keys(p256, rsa1024), client: true, server: true, stricter: "short RSA keys can be broken"},
	{name: "RSA with SHA-1", make: keys(p256, rsa2048, signature(x509.SHA1WithRSA))},
	{name: "ECDSA with SHA-1", make: keys(p256, p256, signature(x509.ECDSAWithSHA1))},
}

// keys gives a row of a leaf and an authority with such keys.
func keys(own, authority newKey, leaf ...change) func(p *pki) (shown, trusted []*issued) {
	return func(p *pki) (shown, trusted []*issued) {
		ca := p.authorityOf(authority(), nil)
		return list(p.leafOf(own(), ca, leaf...)), list(ca)
	}
}

func pemOf(certs []*issued) []byte {
	var text bytes.Buffer
	for _, cert := range certs {
		_ = pem.Encode(&text, &pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
	}
	return text.Bytes()
}

// show gives what an end of TLS needs to show a chain.
func (r *trustRow) show(chain []*issued) *tls.Config {
	pair := tls.Certificate{PrivateKey: chain[0].key}
	for _, cert := range chain {
		pair.Certificate = append(pair.Certificate, cert.Raw)
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{pair},
		// Whatever the server asks for.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
		InsecureSkipVerify:   true,
	}
	if r.old {
		config.MaxVersion = tls.VersionTLS12
	}
	return config
}

// TestTrustInClients: which certificates open a server's port.
func TestTrustInClients(t *testing.T) {
	t.Parallel()
	s := newServer(t, executable, "judged", nil)
	s.cluster = "judged=http://" + s.peer
	secure, folder := freeAddress(t), t.TempDir()
	shown, trusted := make([][]*issued, len(trustRows)), []*issued{}
	for i, row := range trustRows {
		chain, authorities := row.make(&pki{t: t, name: row.name})
		shown[i], trusted = chain, append(trusted, authorities...)
	}
	certificates(t, folder)
	file := func(name string) string { return filepath.Join(folder, name) }
	must(t, os.WriteFile(file("trusted.crt"), pemOf(trusted), 0o600))
	s.flags = []string{
		"--listen-client-urls=http://" + s.address + ",https://" + secure,
		"--cert-file=" + file("server.crt"), "--key-file=" + file("server.key"),
		"--trusted-ca-file=" + file("trusted.crt"), "--client-cert-auth",
	}
	s.run()
	t.Cleanup(s.kill)
	for i, row := range trustRows {
		want := row.client && (judge == "etcd" || row.stricter == "")
		if why := visit(secure, row.show(shown[i])); (why == nil) != want {
			t.Errorf("%s: served %v, want %v (%v)", row.name, why == nil, want, why)
		}
	}
}

// visit asks for a page over TLS, and gives the reason if there is none.
func visit(address string, config *tls.Config) error {
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", address, config)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := conn.Write([]byte("GET /version HTTP/1.1\r\nHost: x\r\n\r\n")); err != nil {
		return err
	}
	answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err == nil && answer.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %d", answer.StatusCode)
	}
	return err
}

// TestTrustInServers: which certificates of servers etcdctl and `ringbolt ctl`
// trust, by the file that a flag names, or where the system's authorities are.
func TestTrustInServers(t *testing.T) {
	t.Parallel()
	clients := ctlClients(t)
	for i, row := range trustRows {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			shown, trusted := row.make(&pki{t: t, name: row.name})
			folder := t.TempDir()
			file := filepath.Join(folder, "trusted.crt")
			must(t, os.WriteFile(file, pemOf(trusted), 0o600))
			// Every row takes one of three ways.
			flags, env := []string{"--cacert", file}, []string{}
			switch i % 3 {
			case 1:
				flags, env = nil, []string{"SSL_CERT_FILE=" + file}
			case 2:
				flags, env = nil, []string{"SSL_CERT_DIR=/no/such:" + folder}
			}
			for _, client := range clients {
				isOurs := len(client.command) > 1
				want := row.server && (!isOurs || row.stricter == "")
				got, said := call(t, &row, row.show(shown), client.command, flags, env)
				if got != want {
					t.Errorf("%s: trusted %v, want %v: %s", client.command, got, want, said)
				}
				if isOurs && !got && !strings.Contains(said, "Error: no TLS with ") {
					t.Errorf("the reason is not told: %s", said)
				}
			}
		})
	}
}

// call has a client ask a server with this certificate, and gives whether it
// went on after the handshake. What it said is complete if it did not.
func call(t *testing.T, row *trustRow, config *tls.Config, command, flags, env []string) (bool, string) {
	t.Helper()
	config.NextProtos = []string{"h2"}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
	must(t, err)
	defer func() { _ = listener.Close() }()
	_, port, err := net.SplitHostPort(listener.Addr().String())
	must(t, err)
	host := row.host
	if host == "" {
		host = "127.0.0.1"
	}
	args := append(slices.Clone(command[1:]), "get", "a", "--command-timeout=20s", "--endpoints", "https://"+host+":"+port)
	process := exec.Command(command[0], append(args, flags...)...)
	process.Env = append([]string{"PATH=" + os.Getenv("PATH")}, env...)
	var said bytes.Buffer
	process.Stderr = &said
	must(t, process.Start())
	defer func() { _ = process.Process.Kill() }()
	conn, err := listener.Accept()
	must(t, err)
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	if err := conn.(*tls.Conn).Handshake(); err == nil {
		_ = process.Process.Kill()
		_ = process.Wait()
		return true, said.String()
	}
	if len(command) == 1 {
		// etcdctl would try again until its time is up.
		_ = process.Process.Kill()
	}
	_ = process.Wait()
	return false, said.String()
}
