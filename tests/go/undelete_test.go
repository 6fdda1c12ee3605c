package contract

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var kubeControllers = flag.String("kube.controllers", "", "a kube-controller-manager, for TestUndeleteNamespace")

// says runs a command that has to succeed, and returns its standard output.
func (a *archive) says(words ...string) string {
	a.t.Helper()
	var complaints strings.Builder
	command := a.command(words...)
	command.Stderr = &complaints
	said, err := command.Output()
	if err != nil {
		a.t.Fatalf("%q: %v: %s", words, err, &complaints)
	}
	return string(said)
}

// momentBefore is what an operator reads from the first burst or termination in a log.
func momentBefore(t *testing.T, log string) string {
	found := regexp.MustCompile(`before it: --revision (\d+)`).FindStringSubmatch(log)
	if found == nil {
		t.Fatalf("the log names no moment:\n%s", log)
	}
	return "--revision=" + found[1]
}

func TestUndeletePrefix(t *testing.T) {
	s, a := start(t), newArchive(t)
	c, endpoint := s.client(), "--endpoints="+s.address
	a.run([]*server{s})
	value := "top-secret\x00\xff\n"
	for i := range 8 {
		_, err := c.Put(t.Context(), fmt.Sprint("app/", i), value)
		must(t, err)
	}
	_, err := c.Delete(t.Context(), "app/", clientv3.WithPrefix())
	must(t, err)
	before := putAndAwait(a, c, "app/3")

	log := a.says("log", "--prefix", "app/", "--deletions")
	moment := momentBefore(t, log)
	if all := a.says("log", "--prefix", "app/", "-w", "json"); strings.Count(log, "\n") != 2 ||
		strings.Count(all, `"created"`) != 9 || strings.Contains(all, "top-secret") {
		t.Errorf("the logs are\n%s\nand\n%s", log, all)
	}
	if got := a.says("get", "app/0", moment); got != value {
		t.Errorf("the value is %q", got)
	}
	a.refuses("did not exist", "get", "app/0")
	a.refuses("--other-cluster", "undelete", "app/0", moment, "--confirm", "--endpoints="+startBinary(t, executable).address)

	// Only the second run writes.
	for i, flags := range [][]string{{}, {"--confirm"}, {"--confirm"}} {
		said := a.says(append([]string{"undelete", "--prefix", "app/", moment, endpoint}, flags...)...)
		all, err := c.Get(t.Context(), "app/", clientv3.WithPrefix())
		must(t, err)
		if written := all.Header.Revision - before; written != min(int64(i), 1)*7 || !strings.Contains(said, "Left alone: app/3") {
			t.Fatalf("run %d has made %d revisions: %s", i, written, said)
		}
		for _, kv := range all.Kvs {
			if (string(kv.Value) == value) == (string(kv.Key) == "app/3") {
				t.Errorf("%s is %q", kv.Key, kv.Value)
			}
		}
	}
}

func startControllers(t *testing.T, api *apiserver) {
	config := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, os.WriteFile(config, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "c", "user": {"token": "secret"}}],
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}]}`, api.url), 0o600))
	process := exec.CommandContext(t.Context(), *kubeControllers, "--kubeconfig="+config, "--secure-port=0", "--leader-elect=false")
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, process.Start())
	t.Cleanup(func() { _ = process.Wait() })
}

const (
	widgetDefinition = `{"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
		"names": {"plural": "widgets", "kind": "Widget"},
		"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}}`
	shopPods = "/api/v1/namespaces/shop/pods"
)

// The objects of the namespace shop, all named web, by their collections.
var shopObjects = map[string]string{
	"/apis/apps/v1/namespaces/shop/deployments": `"spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}},
		"template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "main", "image": "pause"}]}}}`,
	"/api/v1/namespaces/shop/services":             `"spec": {"type": "NodePort", "selector": {"a": "b"}, "ports": [{"port": 80}]}`,
	"/api/v1/namespaces/shop/secrets":              `"stringData": {"password": "top-secret"}`,
	"/apis/example.com/v1/namespaces/shop/widgets": `"apiVersion": "example.com/v1", "kind": "Widget"`,
}

// TestUndeleteNamespace follows docs/undelete.md with Kubernetes' own controllers, on both servers.
func TestUndeleteNamespace(t *testing.T) {
	if needAPIServer(t); *kubeControllers == "" {
		notChecked(t, "give -kube.controllers")
	}
	eachEtcd(t, func(t *testing.T, folder, _ string) {
		for name, path := range map[string]string{"ringbolt": executable, "etcd": filepath.Join(folder, "etcd")} {
			t.Run(name, func(t *testing.T) { undeleteNamespace(t, startBinary(t, path)) })
		}
	})
}

func undeleteNamespace(t *testing.T, s *server) {
	a, api := newArchive(t), startAPIServer(t, s)
	a.run([]*server{s})
	must(t, api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json.RawMessage(widgetDefinition), nil))
	api.createNamespace("shop")
	api.createNamespace("other")
	for collection, fields := range shopObjects {
		eventually(t, func() error {
			return api.call("POST", collection, json.RawMessage(`{"metadata": {"name": "web"}, `+fields+"}"), nil)
		})
	}
	startControllers(t, api)
	type object struct{ Metadata struct{ UID string } }
	count := func(collection string) int {
		var list struct{ Items []object }
		must(t, api.call("GET", collection, nil, &list))
		return len(list.Items)
	}
	uids := func() string {
		found := map[string]object{}
		for collection := range shopObjects {
			var it object
			must(t, api.call("GET", collection+"/web", nil, &it))
			found[collection] = it
		}
		return fmt.Sprint(found)
	}
	others := 0
	await := func(what string, holds func() bool) {
		eventually(t, func() error {
			must(t, api.createPod("other", fmt.Sprint("pod-", others)))
			if others++; !holds() {
				return errors.New("waiting for " + what)
			}
			return nil
		})
	}
	await("pods", func() bool { return count(shopPods) == 3 })
	want := uids()
	must(t, api.call("DELETE", "/api/v1/namespaces/shop", nil, nil))
	await("the deletion", func() bool { return api.call("GET", "/api/v1/namespaces/shop", nil, nil) != nil })
	putAndAwait(a, s.client(), "last")

	log := a.says("log", "--namespace=shop", "--deletions")
	t.Log(log, a.says("undelete", "--namespace=shop", momentBefore(t, log), "--endpoints="+s.address, "--confirm"))
	for _, pause := range []time.Duration{0, time.Minute} {
		time.Sleep(pause)
		if got := uids(); got != want {
			t.Errorf("after %v the objects are %s, and were %s", pause, got, want)
		}
	}
	if count(shopPods) != 3 || count("/api/v1/namespaces/other/pods") != others {
		t.Errorf("there are %d pods in shop, and not all %d in the other namespace", count(shopPods), others)
	}
}
