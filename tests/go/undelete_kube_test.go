package contract

// These tests follow docs/undelete.md with Kubernetes' own API server and controllers.

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

var kubeControllers = flag.String("kube.controllers", "", "a kube-controller-manager, for the TestKubeUndelete tests")

const (
	definitions    = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	podSpec        = `"containers": [{"name": "main", "image": "pause"}]`
	claimSpec      = `"accessModes": ["ReadWriteOnce"], "storageClassName": ""`
	deploymentSpec = `"spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}},
		"template": {"metadata": {"labels": {"a": "b"}}, "spec": {` + podSpec + `}}}`
)

// backedCluster is a control plane without kubelets, and the backup of its store.
type backedCluster struct {
	*archive
	t           *testing.T
	store       *server
	api         *apiserver
	controllers *exec.Cmd
}

func startBackedCluster(t *testing.T, flags ...string) *backedCluster {
	if needAPIServer(t); *kubeControllers == "" {
		notChecked(t, "give -kube.controllers")
	}
	k := &backedCluster{t: t, store: start(t), archive: newArchive(t)}
	k.run([]*server{k.store})
	k.api = startAPIServer(t, k.store, flags...)
	return k
}

// startControllers ends the earlier ones, and returns when the new ones have their lease.
func (k *backedCluster) startControllers() {
	const lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
	if k.controllers != nil {
		must(k.t, k.controllers.Process.Kill())
		_ = k.controllers.Wait()
		k.remove(lease)
	}
	config := filepath.Join(k.t.TempDir(), "kubeconfig")
	must(k.t, os.WriteFile(config, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "c", "user": {"token": "secret"}}],
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}]}`, k.api.url), 0o600))
	process := exec.CommandContext(k.t.Context(), *kubeControllers, "--kubeconfig="+config, "--secure-port=0", "--kube-api-qps=200",
		"--leader-elect-lease-duration=2m", "--leader-elect-renew-deadline=1m")
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(k.t, process.Start())
	k.t.Cleanup(func() { _ = process.Wait() })
	k.controllers = process
	k.awaitPart(lease, "holderIdentity")
}

// create makes an object with these fields, and returns its path.
func (k *backedCluster) create(collection, name, fields string, owner ...string) string {
	k.t.Helper()
	var references []any
	for _, path := range owner {
		var it struct {
			APIVersion, Kind string
			Metadata         struct{ Name, UID string }
		}
		must(k.t, k.api.call("GET", path, nil, &it))
		references = append(references, map[string]string{"apiVersion": it.APIVersion, "kind": it.Kind, "name": it.Metadata.Name, "uid": it.Metadata.UID})
	}
	var object map[string]any
	must(k.t, json.Unmarshal([]byte("{"+fields+"}"), &object))
	object["metadata"] = map[string]any{"name": name, "ownerReferences": references}
	eventually(k.t, func() error { return k.api.call("POST", collection, object, nil) })
	return collection + "/" + name
}

// define returns the collection of a new kind in the namespace shop.
func (k *backedCluster) define(plural, kind string) string {
	k.create(definitions, plural+".example.com", fmt.Sprintf(`"spec": {"group": "example.com", "scope": "Namespaced",
		"names": {"plural": %q, "kind": %q},
		"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}`, plural, kind))
	return "/apis/example.com/v1/namespaces/shop/" + plural
}

func (k *backedCluster) patch(path, fields string) {
	k.t.Helper()
	eventually(k.t, func() error { return k.api.call("PATCH", path, json.RawMessage("{"+fields+"}"), nil) })
}

func (k *backedCluster) remove(paths ...string) {
	k.t.Helper()
	for _, path := range paths {
		must(k.t, k.api.call("DELETE", path+"?gracePeriodSeconds=0&propagationPolicy=Background", nil, nil))
		k.awaitPart(path, "404")
	}
}

// awaitPart waits until the answer for a path, or else its error, has a text.
func (k *backedCluster) awaitPart(path, part string) {
	k.t.Helper()
	eventually(k.t, func() error {
		var answer string
		if err := k.api.call("GET", path, nil, &answer); err != nil {
			answer = err.Error()
		} else if part == "404" {
			return fmt.Errorf("%s still exists", path)
		}
		if !strings.Contains(answer, part) {
			return fmt.Errorf("%s lacks %q: %.500s", path, part, answer)
		}
		return nil
	})
}

func (k *backedCluster) uids(paths ...string) (uids []string) {
	k.t.Helper()
	for _, path := range paths {
		var it struct{ Metadata struct{ UID string } }
		eventually(k.t, func() error { return k.api.call("GET", path, nil, &it) })
		uids = append(uids, it.Metadata.UID)
	}
	return uids
}

func (k *backedCluster) expectUIDs(want []string, paths ...string) {
	k.t.Helper()
	if got := k.uids(paths...); fmt.Sprint(got) != fmt.Sprint(want) {
		k.t.Errorf("%s have the UIDs %s, and had %s", paths, got, want)
	}
}

// now returns the flag for the present revision, once the archive has that.
func (k *backedCluster) now() string {
	return fmt.Sprint("--revision=", putAndAwait(k.archive, k.store.client(), "now"))
}

// undelete returns all that the command says, and whether it has succeeded.
func (k *backedCluster) undelete(words ...string) (string, bool) {
	k.now()
	said, err := k.command(append([]string{"undelete", "--endpoints=" + k.store.address}, words...)...).CombinedOutput()
	k.t.Logf("undelete %s: %v\n%s", words, err, said)
	return string(said), err == nil
}

func (k *backedCluster) mustUndelete(words ...string) string {
	k.t.Helper()
	said, hasSucceeded := k.undelete(append(words, "--confirm", "--wait=5s")...)
	if !hasSucceeded {
		k.t.Fatal("the undelete has failed")
	}
	return said
}

func (k *backedCluster) suggested(words ...string) string {
	k.now()
	return momentBefore(k.t, k.says(append([]string{"log", "--deletions"}, words...)...))
}

// TestKubeUndelete has its cases in one cluster, since that takes long to start.
func TestKubeUndelete(t *testing.T) {
	k := startBackedCluster(t)
	sites, widgets := k.define("sites", "Site"), k.define("widgets", "Widget")
	k.startControllers()
	undeleteNamespace(k, widgets)
	undeleteDefinition(k, sites, widgets)
	undeleteWithoutHarm(k)
	setDeploymentBack(k)
}

func undeleteNamespace(k *backedCluster, widgets string) {
	const shop = "/api/v1/namespaces/shop"
	k.api.createNamespace("shop")
	objects := []string{
		k.create("/apis/apps/v1/namespaces/shop/deployments", "web", deploymentSpec),
		k.create(shop+"/services", "web", `"spec": {"type": "NodePort", "selector": {"a": "b"}, "ports": [{"port": 80}]}`),
		k.create(shop+"/secrets", "web", `"stringData": {"password": "top-secret"}`),
		k.create(widgets, "web", `"apiVersion": "example.com/v1", "kind": "Widget"`),
		shop + "/serviceaccounts/default",
	}
	k.awaitPart(objects[0], `"updatedReplicas":3`)
	k.awaitPart(shop+"/endpoints", `"web"`)
	uids := k.uids(objects...)
	k.remove(shop)
	moment := k.suggested()
	expectParts(k.t, k.mustUndelete("-n", "shop", moment), "Wrote -n shop service/web", "3 pods", "1 endpoints", "restart kube-controller-manager on ")
	expectParts(k.t, k.mustUndelete("-n", "shop", moment), "0 keys", "Back already")
	k.expectUIDs(uids, objects...)
	k.awaitPart(shop+"/pods", `"web-`)
}

func undeleteDefinition(k *backedCluster, sites, widgets string) {
	objects := []string{k.create(sites, "main", `"apiVersion": "example.com/v1", "kind": "Site"`)}
	for _, name := range []string{"a", "b", "c"} {
		widget := k.create(widgets, name, `"apiVersion": "example.com/v1", "kind": "Widget"`, objects[0])
		objects = append(objects, widget, k.create("/api/v1/namespaces/shop/secrets", name, "", widget))
	}
	uids := k.uids(objects...)
	k.remove(definitions + "/sites.example.com")
	for _, path := range objects[1:] {
		k.awaitPart(path, "404")
	}
	words := []string{"crd/sites.example.com", k.suggested("-n", "shop", "secret/c")}
	said, hasSucceeded := k.undelete(append(words, "--confirm", "--wait=5s")...)
	if expectParts(k.t, said, "Warning: restart kube-controller-manager on "); hasSucceeded {
		k.t.Error("the undelete has succeeded without a restart")
	}
	k.startControllers()
	expectParts(k.t, k.mustUndelete(words...), "has restarted")
	k.expectUIDs(uids, objects...)
}

// undeleteWithoutHarm also proves that the fields of Kubernetes' protobuf messages are read right.
func undeleteWithoutHarm(k *backedCluster) {
	const home, batch = "/api/v1/namespaces/harm", "/apis/batch/v1/namespaces/harm"
	const service = `"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}`
	const job = `"spec": {"template": {"spec": {"restartPolicy": "Never", ` + podSpec + `}}}`
	const address, hooks = `"status": {"podIP": "10.1.0.7"}`, "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
	volume := `"spec": {` + claimSpec + `, "capacity": {"storage": "1"}, "csi": {"driver": "disk.test", "volumeHandle": "one"}}`
	k.api.createNamespace("harm")
	objects := []string{
		k.create(home+"/services", "old", service),
		k.create(home+"/pods", "old", `"spec": {`+podSpec+`}`),
		k.create(batch+"/jobs", "charge", job),
		k.create(batch+"/cronjobs", "nightly", `"spec": {"schedule": "0 0 1 1 *", "suspend": true, "jobTemplate": {`+job+`}}`),
		k.create("/api/v1/persistentvolumes", "old", volume),
		k.create(hooks, "check", `"webhooks": [{"name": "check.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
			"clientConfig": {"service": {"namespace": "harm", "name": "old"}}}]`),
	}
	k.patch(objects[1]+"/status", address)
	k.awaitPart(objects[2], `"active":1`)
	moment := k.now()

	var pods struct {
		Items []struct{ Metadata struct{ Name string } }
	}
	must(k.t, k.api.call("GET", home+"/pods?labelSelector=job-name", nil, &pods))
	k.patch(home+"/pods/"+pods.Items[0].Metadata.Name+"/status", `"status": {"phase": "Succeeded"}`)
	k.awaitPart(objects[2], `"Complete"`)
	k.patch(objects[3]+"/status", fmt.Sprintf(`"status": {"lastScheduleTime": %q}`, time.Now().UTC().Format(time.RFC3339)))
	k.remove(objects...)
	k.create(home+"/services", "new", service)
	k.patch(k.create(home+"/pods", "new", `"spec": {`+podSpec+`}`)+"/status", address)
	k.create("/api/v1/persistentvolumes", "new", volume)

	words := []string{"-n", "harm", "svc,pods,jobs,cronjobs,pv,validatingwebhookconfigurations", moment}
	said, hasSucceeded := k.undelete(append(words, "--confirm")...)
	expectParts(k.t, said, "service/new has its node port 30080", "pod/new has its IP 10.1.0.7", "job/charge: it has finished",
		"cronjob/nightly: it has run since", "persistentvolume/new has its disk.test disk one", "check: -n harm service/old is gone")
	if hasSucceeded {
		k.t.Error("the undelete has succeeded without a write")
	}
	expectParts(k.t, k.mustUndelete(append(words, "--force=cronjob/nightly")...), "Wrote 1 key.")
}

func setDeploymentBack(k *backedCluster) {
	const web = "/apis/apps/v1/namespaces/shop/deployments/web"
	moment := k.now()
	k.patch(web, `"spec": {"replicas": 0}`)
	k.awaitPart("/api/v1/namespaces/shop/pods", `"items":[]`)
	k.mustUndelete("-n", "shop", "deploy/web", moment, "--overwrite", "--save-to="+filepath.Join(k.t.TempDir(), "web"))
	k.awaitPart("/api/v1/namespaces/shop/pods", `"web-`)
}

func TestKubeUndeleteSkipsARetiredKey(t *testing.T) {
	const secrets = "/api/v1/namespaces/default/secrets"
	encryptedWith := func(names ...string) string {
		var keys []string
		for _, name := range names {
			keys = append(keys, fmt.Sprintf(`{"name": %q, "secret": "%sA="}`, name, strings.Repeat(name, 14)))
		}
		path := filepath.Join(t.TempDir(), "encryption.json")
		must(t, os.WriteFile(path, fmt.Appendf(nil, `{"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
			"resources": [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [%s]}}]}]}`, strings.Join(keys, ",")), 0o600))
		return "--encryption-provider-config=" + path
	}
	k := startBackedCluster(t, encryptedWith("old"))
	lost, other := k.create(secrets, "lost", ""), k.create(secrets, "other", "")
	k.remove(lost)
	moment := k.suggested("secret/lost")
	if said := k.mustUndelete("secret/lost", moment); strings.Contains(said, "Warning") {
		t.Error("a live value proves the key, and yet the command warns")
	}
	k.remove(lost, other)
	k.api.kill()
	k.api = startAPIServer(t, k.store, encryptedWith("new"))
	k.create(secrets, "other", "")
	said, hasSucceeded := k.undelete("secret/lost", moment, "--confirm")
	if expectParts(t, said, "k8s:enc:aescbc:v1:old"); hasSucceeded {
		t.Error("the undelete has succeeded")
	}
	must(t, k.api.call("GET", "/api/v1/secrets", nil, nil))
}
