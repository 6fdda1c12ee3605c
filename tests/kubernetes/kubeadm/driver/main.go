// driver is a control-plane node without a kubelet: kubeadm writes certificates and manifests, the
// driver runs what they say and asks their probes. It tries what the guides promise: Ringbolt in the
// place of etcd, backup and restore, the way from etcd to Ringbolt and back, and three nodes.
//
// It takes /etc/kubernetes, /var/lib and the ports of etcd and kube-apiserver for its own, and leaves
// its processes to the caller, which ends its process namespace: see ../run.sh.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/go-logr/logr"
	"k8s.io/klog/v2"
)

const runWithin = 15 * time.Minute

func main() {
	n := &node{started: time.Now()}
	flag.StringVar(&n.images, "images", "", "folder with a folder of programs for each image")
	flag.StringVar(&n.tools, "tools", "", "folder with kubeadm, ringbolt, etcdctl and etcdutl")
	flag.StringVar(&n.logs, "logs", "", "folder for logs and backups")
	flag.StringVar(&n.config, "config", "", "what kubeadm init is given")
	flag.StringVar(&n.guide, "guide", "", "docs/migrate.md, whose edit of etcd's manifest is tried")
	flag.IntVar(&n.number, "number", 1, "of this node; the driver of the first starts the others")
	flag.Parse()
	klog.SetLogger(logr.Discard()) // What client-go has to say of a stopped server is expected.
	time.AfterFunc(runWithin, func() { must(fmt.Errorf("not done within %v", runWithin)) })

	if n.number > 1 {
		n.obey()
		return
	}
	n.prepare()
	n.deploy()
	n.backUpAndRestore()
	n.migrateThere()
	n.migrateBack()
	n.growToThree()
	fmt.Println("ok: all of it is as on etcd")
}

// must ends the trial at the first thing that is not as it should be.
func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "FAIL:", err)
		os.Exit(1)
	}
}
