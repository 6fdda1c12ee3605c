package contract

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

var kubeAPIServer = flag.String("kube.apiserver", "", "a kube-apiserver; without one the tests that need it are skipped")

// apiserver is a real kube-apiserver that lets its one user do everything.
type apiserver struct {
	t       *testing.T
	url     string
	client  *http.Client
	process *exec.Cmd
}

func needAPIServer(t *testing.T) {
	if *kubeAPIServer == "" {
		notChecked(t, "give -kube.apiserver")
	}
}

// startAPIServer returns when it is ready. The store's flags say where its certificates are.
func startAPIServer(t *testing.T, store *server, flags ...string) *apiserver {
	t.Helper()
	folder, address := t.TempDir(), freeAddress(t)
	host, port, _ := net.SplitHostPort(address)
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	signer := newAuthority(t).write(filepath.Join(folder, "key.pem"), "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key))
	tokens := filepath.Join(folder, "tokens.csv")
	must(t, os.WriteFile(tokens, []byte("secret,admin,1,system:masters\n"), 0o600))
	flags = append(flags, "--etcd-servers="+store.scheme()+store.address, "--cert-dir="+folder,
		"--bind-address="+host, "--advertise-address="+host, "--secure-port="+port, "--endpoint-reconciler-type=none",
		"--token-auth-file="+tokens, "--disable-admission-plugins=ServiceAccount", "--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer=https://issuer.test", "--service-account-key-file="+signer,
		"--service-account-signing-key-file="+signer)
	for own, theirs := range map[string]string{"--cert-file=": "certfile", "--key-file=": "keyfile", "--trusted-ca-file=": "cafile"} {
		for _, flag := range store.flags {
			if file, ok := strings.CutPrefix(flag, own); ok {
				flags = append(flags, "--etcd-"+theirs+"="+file)
			}
		}
	}
	var log bytes.Buffer
	a := &apiserver{t: t, url: "https://" + address, process: exec.Command(*kubeAPIServer, flags...)}
	// Its certificate is one that it has just made.
	a.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, MaxIdleConnsPerHost: 32}}
	a.process.Stderr, a.process.SysProcAttr = &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, a.process.Start())
	t.Cleanup(func() {
		a.kill()
		if t.Failed() {
			t.Logf("kube-apiserver: %s", log.Bytes()[max(0, log.Len()-2000):])
		}
	})
	eventually(t, func() error { return a.call("GET", "/readyz", nil, nil) })
	return a
}

func (a *apiserver) kill() {
	// It may have ended before.
	_ = a.process.Process.Kill()
	_ = a.process.Wait()
}

// open sends a request with a body in JSON, and fails unless the status is one of success.
func (a *apiserver) open(method, path string, body any) (io.ReadCloser, error) {
	var text io.Reader
	if body != nil {
		encoded, err := json.Marshal(body)
		must(a.t, err)
		text = bytes.NewReader(encoded)
	}
	request, err := http.NewRequestWithContext(a.t.Context(), method, a.url+path, text)
	must(a.t, err)
	request.Header = http.Header{"Authorization": {"Bearer secret"}, "Content-Type": {"application/json"}}
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= 300 {
		defer response.Body.Close()
		said, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s %s: %s: %.300s", method, path, response.Status, said)
	}
	return response.Body, nil
}

// call reads the answer into a string or, as JSON, into any other value.
func (a *apiserver) call(method, path string, body, answer any) error {
	stream, err := a.open(method, path, body)
	if err != nil {
		return err
	}
	defer stream.Close()
	said, err := io.ReadAll(stream)
	if text, isText := answer.(*string); isText {
		*text = string(said)
	} else if answer != nil && err == nil {
		err = json.Unmarshal(said, answer)
	}
	return err
}

func (a *apiserver) createNamespace(name string) {
	must(a.t, a.call("POST", "/api/v1/namespaces", map[string]any{"metadata": map[string]any{"name": name}}, nil))
}

// createPod creates a pod of about 10 KB.
func (a *apiserver) createPod(namespace, name string) error {
	return a.call("POST", "/api/v1/namespaces/"+namespace+"/pods", map[string]any{
		"metadata": map[string]any{"name": name, "annotations": map[string]any{"note": strings.Repeat(name+" ", 9000/(len(name)+1))}},
		"spec":     map[string]any{"containers": []any{map[string]any{"name": "main", "image": "pause"}}},
	}, nil)
}

// cacheBuilds returns the lines of the metric that counts how often each watch cache was built.
func (a *apiserver) cacheBuilds() (lines []string) {
	var metrics string
	must(a.t, a.call("GET", "/metrics", nil, &metrics))
	for line := range strings.Lines(metrics) {
		if strings.HasPrefix(line, "apiserver_watch_cache_initializations_total") {
			lines = append(lines, line)
		}
	}
	if len(lines) == 0 {
		a.t.Fatal("kube-apiserver counts no watch caches")
	}
	return lines
}

// longestGap notes the longest time in which nothing has succeeded.
type longestGap struct {
	last    time.Time
	longest time.Duration
}

func (g *longestGap) succeed() {
	now := time.Now()
	if !g.last.IsZero() {
		g.longest = max(g.longest, now.Sub(g.last))
	}
	g.last = now
}
