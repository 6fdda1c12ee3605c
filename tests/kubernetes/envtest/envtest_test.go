// Package envtest_test lets envtest, the harness with which operators are tested, start the server.
package envtest_test

import (
	"bytes"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"ringbolt.dev/tests/kubernetes/judged"
)

func TestEnvtestKeepsAnObjectInTheServer(t *testing.T) {
	environment := start(t)
	api, err := client.New(environment.Config, client.Options{})
	must(t, err)

	created := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "greeting"},
		Data:       map[string]string{"text": "hello from envtest"},
	}
	must(t, api.Create(t.Context(), created))
	var read corev1.ConfigMap
	must(t, api.Get(t.Context(), client.ObjectKeyFromObject(created), &read))
	if read.UID != created.UID || read.Data["text"] != "hello from envtest" {
		t.Errorf("created %v, read %v", created, &read)
	}

	value, revision := stored(t, environment, "/registry/configmaps/kube-system/greeting")
	if !bytes.Contains(value, []byte("hello from envtest")) || revision != created.ResourceVersion {
		t.Errorf("created at revision %s, stored at %s as %q", created.ResourceVersion, revision, value)
	}
}

// start starts envtest with its own flags, and stops it after the test.
func start(t *testing.T) *envtest.Environment {
	server, err := judged.Binary()
	must(t, err)
	assets := t.TempDir()
	must(t, os.Symlink(server, filepath.Join(assets, "etcd")))
	t.Setenv("TEST_ASSET_ETCD", filepath.Join(assets, "etcd"))

	environment := &envtest.Environment{
		BinaryAssetsDirectory:    "../bin",
		AttachControlPlaneOutput: testing.Verbose(),
		// Otherwise a variable could point the test at a real cluster.
		UseExistingCluster: new(false),
	}
	environment.ControlPlane.Etcd = &envtest.Etcd{Out: t.Output(), Err: t.Output()}
	// On a busy machine kube-apiserver needs more than envtest's 20 seconds.
	environment.ControlPlaneStartTimeout = time.Minute
	t.Cleanup(func() { must(t, environment.Stop()) })
	_, err = environment.Start()
	must(t, err)
	return environment
}

// stored asks the server itself for the value of a key and the revision of its last change.
func stored(t *testing.T, environment *envtest.Environment, key string) ([]byte, string) {
	request, err := json.Marshal(map[string][]byte{"key": []byte(key)})
	must(t, err)
	url := environment.ControlPlane.Etcd.URL.JoinPath("v3/kv/range").String()
	response, err := http.Post(url, "application/json", bytes.NewReader(request))
	must(t, err)
	defer response.Body.Close()
	var answer struct {
		Kvs []struct {
			Value    []byte
			Revision string `json:"mod_revision"`
		}
	}
	must(t, json.NewDecoder(response.Body).Decode(&answer))
	if len(answer.Kvs) != 1 {
		t.Fatalf("the server answers %s with %d keys for %s", response.Status, len(answer.Kvs), key)
	}
	return answer.Kvs[0].Value, answer.Kvs[0].Revision
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
