package main

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	certificates = "/etc/kubernetes/pki/etcd/"
	superAdmin   = "/etc/kubernetes/super-admin.conf"
	readyWithin  = time.Minute
	// kubeadm's own limit. The patch allows more, which no store of these trials needs.
	startupWithin = 4 * time.Minute
)

// node is the machine that is tried.
type node struct {
	images, tools, logs string // folders
	config, guide       string // files
	number              int    // from 1
	started             time.Time

	etcd      *pod
	apiserver *pod
	client    *kubernetes.Clientset
	noted     objects // while the cluster migrates
}

// say prints a step that is done.
func (n *node) say(format string, args ...any) {
	fmt.Printf("%6.1fs  %s: %s\n", time.Since(n.started).Seconds(), nodeName(n.number),
		fmt.Sprintf(format, args...))
}

// run runs one of the tools, like "ringbolt utl", and returns what it prints.
func (n *node) run(tool string, args ...string) string {
	words := append(strings.Fields(tool), args...)
	command := exec.Command(filepath.Join(n.tools, words[0]), words[1:]...)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	stdout, err := command.Output()
	if err != nil {
		must(fmt.Errorf("%s: %w\n%s%s", strings.Join(words, " "), err, stdout, &stderr))
	}
	return string(stdout)
}

// kubeadm runs phases of `kubeadm init`.
func (n *node) kubeadm(phases ...string) {
	for _, phase := range phases {
		n.run("kubeadm init phase "+phase, "--config="+n.config)
	}
}

// etcdctl runs a command of etcdctl, etcd's own or Ringbolt's, with a certificate of kubeadm's.
func (n *node) etcdctl(program string, args ...string) string {
	return n.run(program, append([]string{
		"--endpoints=https://127.0.0.1:2379", "--cacert=" + certificates + "ca.crt",
		"--cert=" + certificates + "healthcheck-client.crt",
		"--key=" + certificates + "healthcheck-client.key",
	}, args...)...)
}

// startEtcd starts etcd's manifest, with Ringbolt or with etcd itself.
func (n *node) startEtcd(image string) {
	began := time.Now()
	n.etcd = n.startPod("etcd", image)
	n.say("%s runs with the %d flags of etcd's manifest; its startup probe passes after %.1f s",
		image, len(n.etcd.container.Command)-1, time.Since(began).Seconds())
}

// startAPIServer starts kube-apiserver's manifest. Its store runs already.
func (n *node) startAPIServer() {
	began := time.Now()
	n.apiserver = n.startPod("kube-apiserver", "kubernetes")
	readiness := n.apiserver.container.ReadinessProbe
	must(n.apiserver.until(readyWithin, func() error { return n.apiserver.probe(readiness) }))
	n.say("kube-apiserver runs with its manifest's flags and is ready after %.1f s",
		time.Since(began).Seconds())

	config, err := clientcmd.BuildConfigFromFlags("", superAdmin)
	must(err)
	config.Host = "https://" + nodeAddress(n.number) + ":6443"
	config.QPS, config.Timeout = -1, readyWithin
	n.client, err = kubernetes.NewForConfig(config)
	must(err)
}

// startPod returns once the pod's startup probe passes.
func (n *node) startPod(name, image string) *pod {
	p, err := startPod(n.logs, name, filepath.Join(n.images, image))
	must(err)
	startup := p.container.StartupProbe
	within := time.Duration(startup.FailureThreshold*startup.PeriodSeconds) * time.Second
	must(p.until(min(within, startupWithin), func() error { return p.probe(startup) }))
	return p
}

// askProbes asks what the kubelet asks of etcd's pod.
func (n *node) askProbes() {
	var asked []string
	for _, probe := range []*corev1.Probe{
		n.etcd.container.StartupProbe, n.etcd.container.LivenessProbe, n.etcd.container.ReadinessProbe,
	} {
		must(n.etcd.probe(probe))
		asked = append(asked, n.etcd.url(probe.HTTPGet))
	}
	n.say("the probes of etcd's manifest pass: %s", strings.Join(asked, ", "))
}
