package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

const (
	etcdData = "/var/lib/etcd"
	// What docs/backup.md skips when a Kubernetes cluster is restored.
	skipped = 1_000_000_000
)

// prepare has kubeadm write what `kubeadm init` writes before the kubelet starts.
func (n *node) prepare() {
	for _, taken := range []string{"/etc/kubernetes", etcdData} {
		if _, err := os.Lstat(taken); !errors.Is(err, os.ErrNotExist) {
			must(fmt.Errorf("%s is there (%v): the trial wants a machine of its own", taken, err))
		}
	}
	n.kubeadm("certs all", "kubeconfig all", "etcd local", "control-plane apiserver")
	container, err := readManifest("etcd")
	must(err)
	if c := container.SecurityContext; c == nil || c.SeccompProfile == nil ||
		c.SeccompProfile.LocalhostProfile == nil || !strings.Contains(container.Image, "ringbolt") {
		must(fmt.Errorf("etcd's manifest is not patched: image %s, %v", container.Image, c))
	}
	if p := container.StartupProbe; p.HTTPGet == nil || p.FailureThreshold*p.PeriodSeconds < 3600 {
		must(fmt.Errorf("etcd's startup probe leaves no hour for a copy: %v", p))
	}
	n.say("kubeadm has written certificates and manifests; etcd's names Ringbolt's image and profile")
}

// deploy is docs/deploy/README.md: the static pod of kubeadm with Ringbolt in it.
func (n *node) deploy() {
	n.startEtcd("ringbolt")
	n.startAPIServer()
	n.kubeadm("upload-config kubeadm", "bootstrap-token")
	n.say("kubeadm has put its configuration and a token for more nodes into the cluster")
	n.askProbes()
}

// backUpAndRestore is docs/backup.md: a backup, an accident, and all is as it was.
func (n *node) backUpAndRestore() {
	noted := n.fill()
	n.listKeys("etcdctl", noted)
	n.listKeys("ringbolt ctl", noted)
	backup := n.save("backup.db")
	since := maps.Clone(noted)
	n.delete(since, deletedName)
	n.create(since, lateName)
	n.expect(since)
	n.say("%s is deleted and %s created", deletedName, lateName)

	must(n.apiserver.stop())
	must(n.etcd.stop())
	must(os.Rename(etcdData, etcdData+".old"))
	n.run("ringbolt utl", append(n.restoring(backup),
		"--bump-revision="+strconv.Itoa(skipped), "--mark-compacted")...)
	n.say("all is stopped, and the backup restored by Ringbolt's etcdutl")
	n.startEtcd("ringbolt")
	n.startAPIServer()
	n.expect(noted)
	n.create(noted, lateName)
	if revision, err := strconv.Atoi(noted[lateName]); err != nil || revision <= skipped {
		must(fmt.Errorf("a write after the restore has revision %s", noted[lateName]))
	}
	n.say("%s is back, %s is not there; writes go on at revision %s",
		deletedName, lateName, noted[lateName])
	must(n.apiserver.stop())
	must(n.etcd.stop())
}

// migrateThere is docs/migrate.md, from a new cluster on etcd. kube-apiserver runs all the time.
func (n *node) migrateThere() {
	must(os.RemoveAll(etcdData))
	must(os.RemoveAll(etcdData + ".old"))
	n.startEtcd("etcd")
	n.startAPIServer()
	n.noted = n.fill()
	n.save("before.db")
	must(n.etcd.stop())
	n.editManifest()
	n.startEtcd("ringbolt")
	n.run("ringbolt utl move", "--data-dir", etcdData, "--wait", "--switch")
	must(n.etcd.until(readyWithin, func() error { return n.etcd.probe(n.etcd.container.ReadinessProbe) }))
	n.expect(n.noted)
	n.delete(n.noted, deletedName)
	n.create(n.noted, lateName)
	n.say("all is there at the revisions that etcd gave; %s is deleted and %s created",
		deletedName, lateName)
}

// editManifest runs the guide's command that adds --move-from, and keeps the old manifest.
func (n *node) editManifest() {
	guide, err := os.ReadFile(n.guide)
	must(err)
	_, rest, _ := strings.Cut(string(guide), "\nsed -e")
	edit, _, _ := strings.Cut(rest, "```")
	script := strings.NewReplacer("/root/", n.logs+"/", "/usr/local/bin/etcd.old", n.images+"/etcd/etcd").
		Replace("manifest=" + manifests + "/etcd.yaml; cp $manifest /root/etcd.yaml; sed -e" + edit)
	must(exec.Command("/bin/sh", "-e", "-c", script).Run())
}

// migrateBack is the runbook's way back to etcd.
func (n *node) migrateBack() {
	back := filepath.Join(n.logs, "back.db")
	n.etcdctl("ringbolt ctl", "move-back", "--to=3.7", back)
	must(n.etcd.stop())
	must(os.Rename(etcdData, etcdData+".old"))
	n.run("etcdutl", n.restoring(back)...)
	must(exec.Command("cp", filepath.Join(n.logs, "etcd.yaml"), manifests).Run())
	n.say("Ringbolt is stopped, and its snapshot restored by etcd's own etcdutl")
	n.startEtcd("etcd")
	n.expect(n.noted)
	n.create(n.noted, deletedName)
	n.say("all is there as it was on Ringbolt, and writes go on")
	must(n.apiserver.stop())
	must(n.etcd.stop())
}

// save saves a snapshot with etcd's own etcdctl and has Ringbolt judge the file.
func (n *node) save(name string) string {
	file := filepath.Join(n.logs, name)
	n.etcdctl("etcdctl", "snapshot", "save", file)
	n.run("ringbolt utl", "snapshot", "status", file)
	saved, err := os.Stat(file)
	must(err)
	n.say("etcdctl has saved a snapshot of %d KiB", saved.Size()>>10)
	return file
}

// restoring is the command that makes etcd's directory from a snapshot, for the member of its manifest.
func (n *node) restoring(file string) []string {
	words := []string{"snapshot", "restore", file, "--data-dir=" + etcdData}
	for _, flag := range []string{"name", "initial-cluster", "initial-advertise-peer-urls"} {
		words = append(words, "--"+flag+"="+n.etcd.flag(flag))
	}
	return words
}
