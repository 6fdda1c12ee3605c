package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// growToThree is a new control plane that two nodes join. Each of them is then reset and joins
// again: one while its member follows, one while it leads.
func (n *node) growToThree() {
	must(os.RemoveAll(etcdData))
	n.deploy()
	n.register()
	n.kubeadm("upload-config kubelet", "upload-certs --upload-certs")
	n.noted = n.fill()
	second, third := n.boot(2), n.boot(3)
	n.change(second, "join", second)
	n.change(third, "join", second, third)
	n.change(third, "reset", second)
	n.change(third, "join", second, third)

	n.etcdctl("etcdctl", "--endpoints=https://"+nodeAddress(2)+":2379,https://"+nodeAddress(3)+":2379",
		"move-leader", fmt.Sprintf("%x", n.voters()[nodeName(2)]))
	n.say("the member of %s leads", nodeName(2))
	n.change(second, "reset", third)
	n.change(second, "join", second, third)
}

// change has a machine join or reset while this node creates objects. No write may fail. Then the
// cluster must consist of this node and the others, and each kube-apiserver must have all objects.
func (n *node) change(m *machine, do string, others ...*machine) {
	changing, done := context.WithCancel(context.Background())
	go func() {
		defer done()
		m.tell(order{Do: do})
	}()
	for changing.Err() == nil {
		n.createNext(n.noted)
		time.Sleep(50 * time.Millisecond)
	}
	if do == "reset" {
		n.unregister(nodeName(m.number))
	}
	want := []string{nodeName(n.number)}
	for _, other := range others {
		n.noted = other.tell(order{Do: "check", Noted: n.noted})
		want = append(want, nodeName(other.number))
	}
	n.expect(n.noted)
	if got := slices.Sorted(maps.Keys(n.voters())); !slices.Equal(got, want) {
		must(fmt.Errorf("the members are %v; they should be %v", got, want))
	}
	n.say("%v vote, take writes, and have all %d configmaps", want, len(n.noted))
}

func (n *node) createNext(noted objects) { n.create(noted, fmt.Sprint("more-", len(noted))) }

// voters gives the ID of each member by its name. A learner or a repeated name is a failure.
func (n *node) voters() map[string]uint64 {
	var list struct {
		Members []struct {
			ID        uint64
			Name      string
			IsLearner bool
		}
	}
	must(json.Unmarshal([]byte(n.etcdctl("etcdctl", "member", "list", "-w", "json")), &list))
	ids := map[string]uint64{}
	for _, member := range list.Members {
		if member.IsLearner || ids[member.Name] != 0 {
			must(fmt.Errorf("the members are %+v", list.Members))
		}
		ids[member.Name] = member.ID
	}
	return ids
}

// join runs the phases of `kubeadm join --control-plane` that need no kubelet.
func (n *node) join(kubeconfig []byte) {
	must(os.MkdirAll(manifests, 0o700))
	must(os.WriteFile(superAdmin, kubeconfig, 0o600))

	// kubeadm adds a learner, writes its manifest, and waits for the kubelet to start it.
	var kubeadm sync.WaitGroup
	kubeadm.Go(func() {
		n.run("kubeadm join", "--config="+n.config, "--skip-phases=preflight,kubelet-start,"+
			"kubelet-wait-bootstrap,control-plane-join,wait-control-plane")
	})
	for _, err := readManifest("etcd"); err != nil; _, err = readManifest("etcd") {
		time.Sleep(100 * time.Millisecond)
	}
	n.startEtcd("ringbolt")
	kubeadm.Wait()
	n.say("kubeadm has added the member as a learner and promoted it")
	n.askProbes()
	n.startAPIServer()
	n.register()
	n.run("kubeadm join phase control-plane-join all", "--config="+n.config)
}

// reset runs the phase of `kubeadm reset` that concerns etcd, and cleans up the node in its place.
func (n *node) reset() {
	n.run("kubeadm reset phase remove-etcd-member")
	select {
	case <-n.etcd.exited:
	case <-time.After(stopWithin):
		must(fmt.Errorf("the member still runs after the reset, see %s", n.etcd.log))
	}
	if n.etcd.result != nil {
		must(fmt.Errorf("the removed member ended with %w, see %s", n.etcd.result, n.etcd.log))
	}
	// kubeadm empties the directory while the member may still run. A join wants it empty.
	if left, err := os.ReadDir(etcdData); err != nil || len(left) != 0 {
		must(fmt.Errorf("%s holds %v after the reset (%v)", etcdData, left, err))
	}
	must(n.apiserver.running.Kill()) // Without its store it is slow to stop.
	<-n.apiserver.exited
	must(os.RemoveAll("/etc/kubernetes"))
	n.say("kubeadm has removed the member and its data; the member has ended with code 0")
}

// staticPods are those whose annotations tell kubeadm the addresses of a node.
var staticPods = []string{"etcd", "kube-apiserver"}

// register creates the node's object and its mirror pods, as a kubelet does.
func (n *node) register() {
	ctx, name := context.Background(), nodeName(n.number)
	_, err := n.client.CoreV1().Nodes().Create(ctx, &corev1.Node{ObjectMeta: metav1.ObjectMeta{
		Name: name, Labels: map[string]string{corev1.LabelHostname: name},
	}}, metav1.CreateOptions{})
	must(err)
	for _, static := range staticPods {
		text, err := os.ReadFile(filepath.Join(manifests, static+".yaml"))
		must(err)
		var mirror corev1.Pod
		must(yaml.Unmarshal(text, &mirror))
		mirror.Name, mirror.Spec.NodeName = static+"-"+name, name
		mirror.Annotations[corev1.MirrorPodAnnotationKey] = name
		_, err = n.client.CoreV1().Pods(mirror.Namespace).Create(ctx, &mirror, metav1.CreateOptions{})
		must(err)
	}
}

// unregister is `kubectl delete node` and what kube-controller-manager does after it.
func (n *node) unregister(name string) {
	ctx, now := context.Background(), *metav1.NewDeleteOptions(0)
	must(n.client.CoreV1().Nodes().Delete(ctx, name, now))
	for _, static := range staticPods {
		must(n.client.CoreV1().Pods(metav1.NamespaceSystem).Delete(ctx, static+"-"+name, now))
	}
}
