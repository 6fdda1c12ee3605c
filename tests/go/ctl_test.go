package contract

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestCtl gives `ringbolt ctl` and etcd's own etcdctl the same commands, each
// with a fresh server of the judged kind: output, errors and exit status must
// be the same, but for IDs and times.
func TestCtl(t *testing.T) {
	for name, rows := range ctlRows {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			clients := ctlClients(t)
			for _, client := range clients {
				client.server = startBinary(t, executable)
			}
			for _, row := range rows {
				if row.only != "" && row.only != judge {
					continue
				}
				want, got := clients[0].run(t, row), clients[1].run(t, row)
				if got != want {
					t.Errorf("etcdctl %s\n--- got\n%s\n--- want\n%s", strings.Join(row.args, " "), got, want)
				}
			}
		})
	}
}

// TestCtlTLS has both programs come in with a certificate, and be refused.
func TestCtlTLS(t *testing.T) {
	t.Parallel()
	clients := ctlClients(t)
	folder := t.TempDir()
	certificates(t, folder)
	file := func(name string) string { return filepath.Join(folder, name) }
	secure := freeAddress(t)
	s := newServer(t, executable, "judged", []string{
		"--cert-file=" + file("server.crt"), "--key-file=" + file("server.key"),
		"--trusted-ca-file=" + file("ca.crt"), "--client-cert-auth",
	})
	s.cluster = "judged=http://" + s.peer
	s.flags = append(s.flags, "--listen-client-urls=http://"+s.address+",https://"+secure)
	s.run()
	t.Cleanup(s.kill)

	trust, own := []string{"--cacert", file("ca.crt")}, []string{"--cert", file("client.crt"), "--key", file("client.key")}
	url, bare := "ETCDCTL_ENDPOINTS=https://"+secure, "ETCDCTL_ENDPOINTS="+secure
	for _, row := range []ctlRow{
		ctl("put a 1").with(trust...).with(own...).environment(url),
		ctl("get a").with(trust...).with(own...).environment(bare),
		ctl("get a --insecure-skip-tls-verify").with(own...).environment(url),
		ctl("-w json get a").with(trust...).with(own...).environment(url),
		ctl("endpoint health").with(trust...).with(own...).environment(url),
		// etcdctl tries again until its time is up, we say why at once.
		ctl("get a --command-timeout 1s").with(trust...).environment(url).loosely(),
		ctl("get a --command-timeout 1s").with(own...).environment(url).loosely(),
		ctl("get a --command-timeout 1s").with("--cacert", "/no/such/file").environment(url),
	} {
		for _, client := range clients {
			client.server = s
		}
		want, got := clients[0].run(t, row), clients[1].run(t, row)
		if got != want {
			t.Errorf("etcdctl %s\n--- got\n%s\n--- want\n%s", strings.Join(row.args, " "), got, want)
		}
	}
}

// TestCtlUnixSockets has both programs come in by sockets that are files.
func TestCtlUnixSockets(t *testing.T) {
	t.Parallel()
	clients := ctlClients(t)
	folder, err := os.MkdirTemp("", "sockets") // The name of a socket is short.
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(folder) })
	s := newServer(t, executable, "judged", nil)
	s.cluster = "judged=http://" + s.peer
	s.flags = []string{"--listen-client-urls=http://" + s.address + ",unix://" + folder + "/e.sock,unix://etcd.socket:2379"}
	s.run()
	t.Cleanup(s.kill)
	for _, endpoint := range []string{"unix://" + folder + "/e.sock", "unix://etcd.socket:2379", "unix:etcd.socket:2379"} {
		for _, row := range []ctlRow{ctl("put a 1"), ctl("get a"), ctl("endpoint status"), ctl("endpoint health")} {
			row = row.environment("ETCDCTL_ENDPOINTS=" + endpoint)
			for _, client := range clients {
				client.server, client.place = s, s.dir
			}
			want, got := clients[0].run(t, row), clients[1].run(t, row)
			if got != want || !strings.Contains(got, "exit 0") {
				t.Errorf("etcdctl %s\n--- got\n%s\n--- want\n%s", strings.Join(row.args, " "), got, want)
			}
		}
	}
}

// TestCtlSignals interrupts both programs while they run another one, as a
// terminal does: all processes hear it, and the lock is free afterwards.
func TestCtlSignals(t *testing.T) {
	t.Parallel()
	s := startBinary(t, executable)
	s.call("Put", `key:"a"`)
	for _, line := range []string{"lock l --", "watch a --rev 2 --"} {
		for _, script := range []string{
			`trap 'echo heard; exit 3' INT; echo ready; while :; do sleep 0.05; done`,
			`echo ready; exec sleep 20`,
		} {
			var said [2]string
			for i, client := range ctlClients(t) {
				args := append(slices.Clone(client.command[1:]), strings.Fields(line)...)
				command := exec.Command(client.command[0], append(args, "sh", "-c", script)...)
				command.Env = []string{"PATH=" + os.Getenv("PATH"), "ETCDCTL_ENDPOINTS=" + s.address}
				command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
				var errs bytes.Buffer
				command.Stderr = &errs
				pipe, err := command.StdoutPipe()
				must(t, err)
				must(t, command.Start())
				out := bufio.NewReader(pipe)
				for text := ""; text != "ready\n"; {
					text, err = out.ReadString('\n')
					must(t, err)
				}
				must(t, syscall.Kill(-command.Process.Pid, syscall.SIGINT))
				rest, _ := io.ReadAll(out)
				_ = command.Wait()
				answer, err := pb.NewKVClient(s.conn).Range(s.context(), &pb.RangeRequest{Key: []byte("l/"), RangeEnd: []byte("l0")})
				must(t, err)
				said[i] = fmt.Sprintf("%s%s%v, %d locks", rest, errs.String(), command.ProcessState, answer.Count)
			}
			if said[1] != said[0] {
				t.Errorf("%s %s\n--- got\n%s\n--- want\n%s", line, script, said[1], said[0])
			}
		}
	}
}

// TestCtlCheckAsUser has the load of a check log in.
func TestCtlCheckAsUser(t *testing.T) {
	ours, err := filepath.Abs(envOr("RINGBOLT_BIN", "../../target/release/ringbolt"))
	must(t, err)
	s := start(t, "--bcrypt-cost=4")
	check(t, s, users)
	command := exec.Command(ours, "ctl", "--user=root:r", "--endpoints", s.address, "check", "datascale")
	command.Env = []string{}
	out, err := command.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("\nPASS: ")) {
		t.Errorf("check datascale: %v\n%s", err, out)
	}
}

// TestCtlTokens: a command that outlives its token gets another one.
func TestCtlTokens(t *testing.T) {
	ours, err := filepath.Abs(envOr("RINGBOLT_BIN", "../../target/release/ringbolt"))
	must(t, err)
	keys := newSigner(t, "ES256")
	s := start(t, "--bcrypt-cost=4", "--auth-token=jwt,pub-key="+keys.public+",priv-key="+keys.private+",sign-method=ES256,ttl=1s")
	check(t, s, users)
	mirror := exec.Command(ours, "ctl", "--user=root:r", "--endpoints", s.address,
		"make-mirror", "--prefix=a", "--dest-prefix=m/a", "--dest-user=root:r", s.address)
	mirror.Env, mirror.Stderr = []string{}, os.Stderr
	must(t, mirror.Start())
	t.Cleanup(func() { _ = mirror.Process.Kill(); _ = mirror.Wait() })
	root := func() *server { return s.login("root", "r") }
	await := func(key string) {
		t.Helper()
		for end := time.Now().Add(20 * time.Second); !strings.Contains(root().call("Range", `key:"`+key+`"`), "count=1"); {
			if time.Now().After(end) {
				t.Fatalf("%s was not copied", key)
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	await("m/a")
	// Made after the mirror's, so that the mirror's is over before this one is.
	old := root()
	for old.call("Range", `key:"a"`) != badToken {
		time.Sleep(50 * time.Millisecond)
	}
	root().call("Put", `key:"a2"`)
	await("m/a2")
}

// TestCtlSnapshotTarget: what is no plain file is not replaced by one.
func TestCtlSnapshotTarget(t *testing.T) {
	t.Parallel()
	ours, err := filepath.Abs(envOr("RINGBOLT_BIN", "../../target/release/ringbolt"))
	must(t, err)
	s := startBinary(t, executable)
	folder := t.TempDir()
	at := func(name string) string { return filepath.Join(folder, name) }
	must(t, syscall.Mkfifo(at("pipe"), 0o600))
	must(t, os.Symlink(at("nothing"), at("link")))
	must(t, os.Mkdir(at("folder"), 0o700))
	names := []string{"pipe", "link", "folder"}
	if syscall.Mknod(at("device"), syscall.S_IFCHR|0o600, 1<<8|3) == nil { // Root alone may.
		names = append(names, "device")
	}
	for _, name := range names {
		before, err := os.Lstat(at(name))
		must(t, err)
		command := exec.Command(ours, "ctl", "--endpoints", s.address, "snapshot", "save", at(name))
		command.Env = []string{}
		out, _ := command.CombinedOutput()
		if !strings.HasPrefix(string(out), "Error: cannot write "+at(name)+": it is a ") {
			t.Errorf("%s: %s", name, out)
		}
		if after, err := os.Lstat(at(name)); err != nil || after.Mode() != before.Mode() {
			t.Errorf("%s was replaced: %v %v", name, after, err)
		}
	}
}

// certificates makes an authority, and what it signs for a server and a client.
func certificates(t *testing.T, folder string) {
	t.Helper()
	var authority *x509.Certificate
	var signer *ecdsa.PrivateKey
	for i, name := range []string{"ca", "server", "client"} {
		key, err := ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader)
		must(t, err)
		template := &x509.Certificate{
			SerialNumber: big.NewInt(int64(i + 1)),
			Subject:      pkix.Name{CommonName: name},
			NotBefore:    time.Now().Add(-time.Hour),
			NotAfter:     time.Now().Add(time.Hour),
			KeyUsage:     x509.KeyUsageDigitalSignature,
			ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		}
		if authority == nil {
			template.IsCA, template.BasicConstraintsValid = true, true
			template.KeyUsage = x509.KeyUsageCertSign
			authority, signer = template, key
		}
		der, err := x509.CreateCertificate(cryptorand.Reader, template, authority, &key.PublicKey, signer)
		must(t, err)
		private, err := x509.MarshalECPrivateKey(key)
		must(t, err)
		for ending, block := range map[string]*pem.Block{
			".crt": {Type: "CERTIFICATE", Bytes: der}, ".key": {Type: "EC PRIVATE KEY", Bytes: private},
		} {
			must(t, os.WriteFile(filepath.Join(folder, name+ending), pem.EncodeToMemory(block), 0o600))
		}
	}
}

// ctlRow is a command line. $LEASE stands for the lease granted last, $MEMBER
// for the server's ID, $ADDRESS for where it is, $FILE for a file that does
// not exist.
type ctlRow struct {
	args  []string
	input string
	env   []string
	only  string
	until int  // seconds after which it is interrupted, if not 0
	loose bool // what is said of an error may differ
}

// ctl splits a line at blanks; what stands after it is the input.
func ctl(line string, input ...string) ctlRow {
	return ctlRow{args: strings.Fields(line), input: strings.Join(input, "")}
}

func (r ctlRow) on(kind string) ctlRow { r.only = kind; return r }

func (r ctlRow) with(args ...string) ctlRow { r.args = append(r.args, args...); return r }

func (r ctlRow) stop(after int) ctlRow { r.until = after; return r }

func (r ctlRow) loosely() ctlRow { r.loose = true; return r }

func (r ctlRow) environment(env ...string) ctlRow { r.env = env; return r }

// ctlClient is one of the two programs with its server.
type ctlClient struct {
	command []string
	server  *server
	lease   string
	folder  string
	place   string // where it is started, if that matters
}

func ctlClients(t *testing.T) []*ctlClient {
	t.Helper()
	theirs, err := filepath.Abs(envOr("ETCDCTL_BIN", "bin/etcdctl"))
	must(t, err)
	if _, err := os.Stat(theirs); err != nil {
		notChecked(t, "there is no etcdctl to compare with: ", err)
	}
	ours, err := filepath.Abs(envOr("RINGBOLT_BIN", "../../target/release/ringbolt"))
	must(t, err)
	return []*ctlClient{{command: []string{theirs}}, {command: []string{ours, "ctl"}}}
}

var (
	initialCluster = regexp.MustCompile(`ETCD_INITIAL_CLUSTER="([^"]*)"`)
	grantedLease   = regexp.MustCompile(`lease ([0-9a-f]{16}) granted`)
	ctlVarying     = []struct {
		pattern *regexp.Regexp
		text    string
	}{
		{regexp.MustCompile(`([0-9.]+(h|ms|m|µs|s))+`), "TIME"},
		{regexp.MustCompile(`remaining\(\S+\)`), "remaining"},
		{regexp.MustCompile(`("ttl":|"TTL" : )\d+`), "TTL"},
		{regexp.MustCompile(`memory used : \S+ MB`), "memory used"},
		{regexp.MustCompile(`\d+ / 10000 \[.* p/s\n?`), ""}, // A bar that shows progress.
		{regexp.MustCompile(`─+`), "─"},
		{regexp.MustCompile(` +CLUSTER`), " CLUSTER"}, // An ID may have fewer digits than its column.
		{regexp.MustCompile(` *│ *`), "│"},
		{regexp.MustCompile(`memberID:(\d+) +alarm`), "memberID:$1 alarm"},
		{regexp.MustCompile(`(?m)^(Usage:|Run 'etcdctl|\{"level").*\n?`), ""},
	}
)

func (c *ctlClient) run(t *testing.T, row ctlRow) string {
	t.Helper()
	member := fmt.Sprintf("%x", c.server.header.MemberId)
	if c.folder == "" {
		c.folder = t.TempDir()
	}
	fill := strings.NewReplacer("$LEASE", c.lease, "$MEMBER", member,
		"$FILE", filepath.Join(c.folder, "file"), "$ADDRESS", c.server.address)
	args := slices.Clone(c.command[1:])
	for _, arg := range row.args {
		args = append(args, fill.Replace(arg))
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	command := exec.CommandContext(ctx, c.command[0], args...)
	command.Env = append([]string{"PATH=" + os.Getenv("PATH"), "ETCDCTL_ENDPOINTS=" + c.server.address}, row.env...)
	command.Dir = c.place
	command.Stdin = strings.NewReader(fill.Replace(row.input))
	var out, errs bytes.Buffer
	command.Stdout, command.Stderr = &out, &errs
	must(t, command.Start())
	if row.until > 0 {
		timer := time.AfterFunc(time.Duration(row.until)*time.Second, func() {
			_ = command.Process.Signal(syscall.SIGINT)
		})
		defer timer.Stop()
	}
	_ = command.Wait()
	if match := grantedLease.FindStringSubmatch(out.String()); match != nil {
		c.lease = match[1]
	}
	said, code := errs.String(), command.ProcessState.ExitCode()
	if code == 128 || code == 3 || row.loose {
		// What is wrong with the words or the input each says in words of its own.
		said, _, _ = strings.Cut(said[strings.LastIndex("\n"+said, "\nError: "):], " ")
	}
	// After the line that names the error etcdctl explains its flags.
	said, _, _ = strings.Cut(said, "\nUsage:")
	text := fmt.Sprintf("%s--- exit %d\n%s", out.String(), code, said)
	return c.essence(text, member)
}

// essence takes out what differs between two servers that were told the same.
func (c *ctlClient) essence(text, member string) string {
	h := c.server.header
	names := []string{
		c.server.address, "ADDRESS", c.server.peer, "PEER", c.folder, "FOLDER", member, "MEMBER",
		fmt.Sprintf("%x", h.ClusterId), "CLUSTER", fmt.Sprint(h.ClusterId), "CLUSTER", fmt.Sprint(h.MemberId), "MEMBER",
	}
	if c.lease != "" {
		var id int64
		_, _ = fmt.Sscanf(c.lease, "%x", &id)
		names = append(names, c.lease, "LEASE", strings.TrimLeft(c.lease, "0"), "LEASE", fmt.Sprint(id), "LEASE")
	}
	text = strings.NewReplacer(names...).Replace(text)
	// Members stand in the order of their IDs, which are made of ports.
	text = initialCluster.ReplaceAllStringFunc(text, func(list string) string {
		members := strings.Split(initialCluster.FindStringSubmatch(list)[1], ",")
		slices.Sort(members)
		return "ETCD_INITIAL_CLUSTER=" + strings.Join(members, ",")
	})
	for _, varying := range ctlVarying {
		text = varying.pattern.ReplaceAllString(text, varying.text)
	}
	return strings.TrimRight(text, "\n")
}

var ctlRows = map[string][]ctlRow{
	"keys": {
		ctl("put a 1"),
		ctl("put a 2 --prev-kv"),
		ctl("put a 3 --prev-kv -w json"),
		ctl("put a 4 --prev-kv -w fields"),
		ctl("put b", "from the input\x00\xff\n"),
		ctl("put -- c -5"),
		ctl("put c -- -6"),
		ctl("put c"),
		ctl("put"),
		ctl("put c 1 --ignore-value"),
		ctl("put c --ignore-value"),
		ctl("put nosuch --ignore-value"),
		ctl("put c 1 --lease=xyz"),
		ctl("put c 1 --lease=77"),
		ctl("put").with("", "1"),
		ctl("put").with("d e", `quo"te\`),
		ctl("get a"),
		ctl("get a -w json"),
		ctl("get a -w=fields"),
		ctl("get a -wfields --hex"),
		ctl("get b"),
		ctl("get b --hex"),
		ctl("get b -w fields"),
		ctl("get b -w table"),
		ctl("get b -w nosuch"),
		ctl("get nosuch"),
		ctl("get nosuch -w json"),
		ctl("get"),
		ctl("get --prefix").with(""),
		ctl("get --from-key").with(""),
		ctl("get --from-key b"),
		ctl("get --prefix --from-key b"),
		ctl("get a c"),
		ctl("get a c --prefix"),
		ctl("get a d --keys-only"),
		ctl("get a d --keys-only --count-only"),
		ctl("get a d --print-value-only"),
		ctl("get a d --print-value-only -w json"),
		ctl("get a d --count-only"),
		ctl("get a d --count-only -w fields"),
		ctl("get a d --limit 1 -w json"),
		ctl("get a d --order DESCEND --sort-by value"),
		ctl("get a d --order ASCEND --sort-by CREATE"),
		ctl("get a d --order up"),
		ctl("get a d --sort-by size"),
		ctl("get a d --min-mod-rev 6 --max-mod-rev 6"),
		ctl("get a d --min-create-rev 5"),
		ctl("get a --rev 2"),
		ctl("get a --rev 99"),
		ctl("get a --consistency s"),
		ctl("get a --consistency x"),
		ctl("get --stream a z -w json"),
		ctl("get --stream a z --limit 2"),
		ctl("del a --prev-kv"),
		ctl("del a"),
		ctl("del a c --range --prev-kv -w json"),
		ctl("del --prefix c -w fields"),
		ctl("del"),
		ctl("del a b c"),
		ctl("compaction 4"),
		ctl("compact 5"),
		ctl("compaction 5"),
		ctl("compaction 999"),
		ctl("compaction"),
		ctl("get a --rev 2"),
	},
	"transactions": {
		ctl("txn", "mod(\"a\") = \"0\"\n\nput a 'one two'\nget a\n\nput a 2\n\n"),
		ctl("txn", "mod(\"a\") = \"0\"\nver(\"a\") > \"0\"\n\nput a 1\n\nget a\ndel a --prev-kv\n\n"),
		ctl("txn -w json", "val(\"a\") = \"x\"\n\n\nput a \"x\\ty\"\nget a\ndel b\n\n"),
		ctl("txn -w fields", "\nget a\nput a 3 --prev-kv\n\n\n"),
		ctl("txn -i", "\nget a\n\n\n"),
		ctl("txn", "create(\"a\") > \"x\"\n\n\n\n"),
		ctl("txn", "size(\"a\") > \"1\"\n\n\n\n"),
		ctl("txn", "\nput a 1\nput a 2\n\n\n"),
		ctl("txn x"),
	},
	"leases": {
		ctl("lease grant 1000"),
		ctl("put a 1 --lease=$LEASE"),
		ctl("put b 2 --lease=$LEASE"),
		ctl("get a -w json"),
		ctl("get a -w fields"),
		ctl("put a --ignore-value --ignore-lease"),
		ctl("lease timetolive $LEASE"),
		ctl("lease timetolive $LEASE -w json"),
		ctl("lease timetolive $LEASE -w fields"),
		ctl("lease timetolive 77"),
		ctl("lease timetolive 77 -w json"),
		ctl("lease timetolive xyz"),
		ctl("lease timetolive"),
		ctl("lease list"),
		ctl("lease list -w json"),
		ctl("lease list -w fields --hex"),
		ctl("lease keep-alive --once $LEASE"),
		ctl("lease keep-alive --once $LEASE -w json"),
		ctl("lease keep-alive --once 77"),
		ctl("lease revoke $LEASE"),
		ctl("lease revoke $LEASE"),
		ctl("lease list"),
		ctl("lease list -w json"),
		ctl("get a"),
		ctl("lease grant"),
		ctl("lease grant x"),
		ctl("lease grant 1"),
		ctl("lease keep-alive 77"),
	},
	"watches": {
		ctl("put a 1"),
		ctl("put a 2"),
		ctl("put b 3"),
		ctl("del a"),
		ctl("watch a --rev 1").stop(2),
		ctl("watch a c --rev 1 --prev-kv").stop(2),
		ctl("watch a --rev 1 -w json").stop(2),
		ctl("watch --prefix --rev=1 -w fields").with("").stop(2),
		ctl("watch --rev 4").environment("ETCDCTL_WATCH_KEY=a", "ETCDCTL_WATCH_RANGE_END=c").stop(2),
		ctl("watch a").environment("ETCDCTL_WATCH_KEY=a"),
		ctl("watch"),
		ctl("watch a --"),
		ctl("watch a b --prefix"),
		ctl("watch a --rev 1 -- sh -c").with(`env | grep ETCD_WATCH | sort; exit 3`),
		ctl("compaction 4"),
		ctl("watch a --rev 1"),
		// Of a key that nothing happens to: both end with their input, whatever is on its way.
		ctl("watch -i", "watch quiet --rev 4\nnosuch\nwatch\n"),
	},
	"locks": {
		ctl("lock l -- sh -c").with(`echo $ETCD_LOCK_REV ${ETCD_LOCK_KEY%/*}; exit 7`),
		ctl("lock l -- true"),
		ctl("lock"),
		ctl("get --prefix l"),
		ctl("elect e"),
		ctl("elect e p -l"),
		ctl("elect"),
	},
	"servers": {
		ctl("put a 1"),
		ctl("member list"),
		ctl("member list -w json"),
		ctl("member list -w json --hex"),
		ctl("member list -w fields"),
		ctl("member list -w fields --hex"),
		ctl("member list -w table"),
		ctl("member remove xyz"),
		ctl("member remove"),
		ctl("member add a"),
		ctl("member add"),
		ctl("endpoint health"),
		ctl("endpoint health --cluster"),
		ctl("endpoint health -w json"),
		ctl("endpoint health -w fields"),
		ctl("endpoint hashkv"),
		ctl("endpoint hashkv -w json"),
		ctl("endpoint hashkv -w fields"),
		ctl("endpoint hashkv --rev 99"),
		ctl("alarm list"),
		ctl("alarm list -w json"),
		ctl("alarm disarm"),
		ctl("defrag"),
		ctl("version"),
		ctl("nosuch"),
		ctl("gte a"),
		ctl("get --nosuch a"),
		ctl("get -x a"),
		ctl("get a --rev"),
		ctl("get a --cacert="),
		ctl("move-leader"),
		ctl("move-leader 77").on("etcd"),
		ctl("member remove 77").on("etcd"),
		ctl("member add b --peer-urls http://127.0.0.1:1,http://127.0.0.1:2 --learner").on("etcd"),
		ctl("snapshot save $FILE"),
		ctl("snapshot save $FILE").environment("ETCDCTL_ENDPOINTS=a,b"),
		ctl("get a --endpoints a"),
		ctl("downgrade validate 3.6").on("etcd"),
		ctl("downgrade cancel").on("etcd"),
	},
	"mirrors": {
		ctl("put a/1 one"),
		ctl("put a/2 two"),
		ctl("put b/1 other"),
		ctl("make-mirror --prefix a/ --dest-prefix m/ $ADDRESS").stop(2),
		ctl("get --prefix m/"),
		ctl("put a/3 three"),
		ctl("del a/1"),
		// All changes from the first on, one of them a delete.
		ctl("make-mirror --prefix a/ --dest-prefix n/ --rev 2 $ADDRESS").stop(2),
		ctl("get --prefix n/"),
		ctl("make-mirror --prefix a/ --no-dest-prefix --max-txn-ops 1 $ADDRESS").stop(2),
		ctl("get --from-key").with(""),
		ctl("make-mirror"),
		ctl("make-mirror --dest-prefix x --no-dest-prefix $ADDRESS"),
		ctl("compaction 5"),
		ctl("make-mirror --rev 2 --prefix a/ $ADDRESS"),
	},
	"checks": {
		ctl("check datascale"),
		ctl("check datascale --load nosuch"),
		ctl("check perf --load nosuch"),
		ctl("put /etcdctl-check-perf/a 1"),
		ctl("check perf"),
		ctl("get --prefix --keys-only /etcdctl-check"),
	},
	"users": {
		ctl("auth status"),
		ctl("auth status -w json"),
		ctl("user add root:secret"),
		ctl("user add root:secret"),
		ctl("user add u --new-user-password p"),
		ctl("user add v --interactive=false", "q\n"),
		ctl("user add w --no-password"),
		ctl("user add :p"),
		ctl("user add"),
		ctl("user list"),
		ctl("user list -w json"),
		ctl("role add r"),
		ctl("role grant-permission r read a"),
		ctl("role grant-permission r readwrite b c"),
		ctl("role grant-permission r write --prefix d"),
		ctl("role grant-permission r WRITE --from-key e"),
		ctl("role grant-permission r x e"),
		ctl("role grant-permission r read a b --prefix"),
		ctl("role grant-permission r read"),
		ctl("role get r"),
		ctl("role get r -w json"),
		ctl("role get r -w fields"),
		ctl("role revoke-permission r a"),
		ctl("role revoke-permission r b c"),
		ctl("role revoke-permission r --from-key e"),
		ctl("role list"),
		ctl("role list -w fields"),
		ctl("user grant-role u r"),
		ctl("user get u"),
		ctl("user get u --detail"),
		ctl("user get nosuch"),
		ctl("user passwd v --interactive=false", "z\n"),
		ctl("auth enable"),
		ctl("get a"),
		ctl("get a --user u:wrong"),
		ctl("get a --user u:p"),
		ctl("put d1 1 --user u --password p"),
		ctl("put a 1 --user u:p"),
		ctl("get a --user nosuch:p"),
		ctl("get a --user w:p"),
		ctl("get a --auth-jwt-token nonsense"),
		ctl("get a --user u:p --auth-jwt-token nonsense"),
		ctl("watch a").environment("ETCDCTL_USER=u:wrong"),
		ctl("user get u --user u:p"),
		ctl("user get v --user u:p"),
		ctl("user list --user u:p"),
		ctl("user add x:y --user u:p"),
		ctl("user passwd u --interactive=false --user u:p", "q\n"),
		ctl("role get r --user u:p"),
		ctl("role get other --user u:p"),
		ctl("role list --user u:p"),
		ctl("member list --user u:p"),
		ctl("alarm list --user u:p"),
		ctl("lease list --user u:p"),
		ctl("defrag --user u:p"),
		ctl("compaction 1 --user u:p"),
		ctl("auth disable --user u:p"),
		ctl("auth enable --user root:secret"),
		ctl("user grant-role v root --user root:secret"),
		ctl("user get v --detail --user v:z"),
		ctl("user revoke-role root root --user root:secret"),
		ctl("user delete root --user root:secret"),
		ctl("role delete root --user root:secret"),
		ctl("endpoint health --user u:p"),
		ctl("auth status --user root:secret"),
		ctl("role get root --user root:secret"),
		ctl("auth disable").environment("ETCDCTL_USER=root:secret"),
		ctl("user revoke-role u r"),
		ctl("user delete u"),
		ctl("role delete r"),
	},
}
