package contract

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// guidedNode is a machine on which the commands of docs/migrate.md run. Its files lie below the
// folder of its member, and the test plays systemd or the kubelet.
type guidedNode struct {
	*server
	isKubeadm bool
	usual     []string // the flags of the unit
}

// What stands in for systemctl and podman. The image is the folder of its programs.
const (
	systemctlStub = `[ "$1" != restart ] || { touch ROOT/restart; while [ -e ROOT/restart ]; do sleep 0.1; done; }`
	podmanStub    = `[ "$1" != build ] || {
		mkdir -p ROOT/images/ringbolt-move:0.2.0 && ln -sf ROOT/root/ringbolt ROOT/images/ringbolt-move:0.2.0/etcd &&
		ln -sf "ROOT/images/${3##*/}/etcd" ROOT/usr/local/bin/etcd.old; }`
	etcdManifest = "spec:\n  containers:\n  - command:\n    - etcd\n%s    image: registry.k8s.io/etcd:3\n"
)

// TestMoveGuide runs the commands of docs/migrate.md: there, back, there again, and the switch.
func TestMoveGuide(t *testing.T) {
	cases := []string{"systemd/1", "kubeadm/1", "systemd/3", "kubeadm/3"}
	eachEtcd(t, func(t *testing.T, folder, version string) {
		for _, name := range cases {
			t.Run(name, func(t *testing.T) {
				kind, count, _ := strings.Cut(name, "/")
				if count != "1" && testing.Short() {
					notChecked(t, "tests/move runs this test")
				}
				members := newCluster(t, int(count[0]-'0'))
				var nodes []*guidedNode
				for _, s := range members {
					nodes = append(nodes, furnish(s, kind == "kubeadm", filepath.Join(folder, "etcd")))
				}
				first := nodes[0]
				for _, s := range members {
					s.ready()
				}
				storeFounding(t, version, members...)
				_, err := first.client().Put(first.context(), "k", "before")
				must(t, err)
				before := contents(t, first.server)

				for _, n := range nodes {
					n.follow("Check each node")
				}
				first.follow("1. Save a snapshot")
				// A second run must not lose the way back.
				first.follow("With " + kind)
				first.follow("With " + kind)
				first.follow("Back with " + kind)
				if strings.Contains(first.log.text(), "etcd serves until the switch") {
					t.Fatal("etcd is not back")
				}
				for _, n := range nodes {
					n.follow("With " + kind)
				}
				first.follow("3. Switch")
				for _, n := range nodes {
					n.awaitLog("took over from etcd")
					if kind == "systemd" {
						n.follow("Clean up")
					}
					if got := contents(t, n.server); got != before {
						t.Errorf("%s holds\n%s\nand not\n%s", n.name, got, before)
					}
				}
			})
		}
	})
}

// furnish installs etcd on a node, and starts it.
func furnish(s *server, isKubeadm bool, etcd string) *guidedNode {
	s.runsEtcd, s.flags = true, []string{"--data-dir=" + s.dir + "/var/lib/etcd"}
	n := &guidedNode{s, isKubeadm, s.arguments()}
	place := func(path string) string {
		must(s.t, os.MkdirAll(filepath.Dir(s.dir+path), 0o700))
		return s.dir + path
	}
	links := map[string]string{"/root/ringbolt": executable, "/bin/etcdctl": executable, "/usr/local/bin/etcd": etcd}
	if isKubeadm {
		links["/images/etcd:3/etcd"] = etcd
	}
	for path, target := range links {
		must(s.t, os.Symlink(target, place(path)))
	}
	for path, text := range map[string]string{
		"/bin/systemctl": "#!/bin/sh\n" + systemctlStub, "/bin/podman": "#!/bin/sh\n" + podmanStub, "/bin/ctr": "#!/bin/sh",
		"/etc/kubernetes/manifests/etcd.yaml": fmt.Sprintf(etcdManifest, "    - "+strings.Join(n.usual, "\n    - ")+"\n"),
	} {
		must(s.t, os.WriteFile(place(path), []byte(strings.ReplaceAll(text, "ROOT", s.dir)), 0o700))
	}
	n.startAsTold()
	return n
}

func (n *guidedNode) manifest() string {
	text, err := os.ReadFile(n.dir + "/etc/kubernetes/manifests/etcd.yaml")
	must(n.t, err)
	return string(text)
}

// startAsTold starts what the unit or the manifest says.
func (n *guidedNode) startAsTold() {
	n.path, n.words, n.flags = n.dir+"/usr/local/bin/etcd", n.usual, nil
	dropIn, _ := os.ReadFile(n.dir + "/etc/systemd/system/etcd.service.d/move.conf") // There may be none.
	if _, variable, ok := strings.Cut(strings.TrimSpace(string(dropIn)), "[Service]\nEnvironment="); ok {
		n.flags = []string{"env:" + variable}
	}
	if n.isKubeadm {
		n.words = nil
		for line := range strings.SplitSeq(n.manifest(), "\n") {
			if flag, ok := strings.CutPrefix(line, "    - --"); ok {
				n.words = append(n.words, "--"+flag)
			} else if image, ok := strings.CutPrefix(line, "    image: "); ok {
				n.path = filepath.Join(n.dir, "images", filepath.Base(image), "etcd")
			}
		}
	}
	n.launch()
}

// follow runs the commands below a heading of the guide.
func (n *guidedNode) follow(heading string) {
	guide, err := os.ReadFile("../../docs/migrate.md")
	must(n.t, err)
	_, section, _ := strings.Cut(string(guide), "# "+heading+"\n")
	_, section, _ = strings.Cut(section, "```sh\n")
	script, _, found := strings.Cut(section, "```")
	if !found {
		n.t.Fatalf("the guide has no commands below %q", heading)
	}
	script = regexp.MustCompile(`/(etc|usr|var|root)/`).ReplaceAllString(script, n.dir+"$0")
	// An operator's shell does not stop at an error.
	shell := exec.CommandContext(n.t.Context(), "/bin/bash", "--norc", "-i")
	shell.Stdin, shell.SysProcAttr = strings.NewReader(script+"exit\n"), &syscall.SysProcAttr{Setsid: true}
	shell.Env = []string{"PATH=" + n.dir + "/bin:" + n.dir + "/usr/local/bin:/usr/bin:/bin", "ETCDCTL_ENDPOINTS=" + n.address, "HISTFILE=/dev/null"}
	var said []byte
	manifest, ended := n.manifest(), make(chan error)
	go func() {
		var err error
		said, err = shell.CombinedOutput()
		ended <- err
	}()
	for isOver, deadline := false, time.After(2*time.Minute); !isOver; {
		select {
		case err := <-ended:
			if isOver = true; err != nil {
				n.t.Fatalf("%s: %v: %s", heading, err, said)
			}
		case <-deadline:
			n.t.Fatalf("%s: the commands do not end", heading)
		case <-time.After(100 * time.Millisecond):
		}
		if _, err := os.Stat(n.dir + "/restart"); err == nil || isOver && manifest != n.manifest() {
			n.terminate(time.Minute)
			n.startAsTold()
			n.ready()
			must(n.t, os.RemoveAll(n.dir+"/restart"))
		}
	}
}
