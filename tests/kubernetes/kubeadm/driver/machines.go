package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

func nodeName(number int) string    { return fmt.Sprint("node", number) }
func nodeAddress(number int) string { return fmt.Sprint("192.0.2.", 10*number) }

// machine is another node, as the first sees it. It is a copy of the driver with its own network,
// host name, /etc and /var/lib.
type machine struct {
	number  int
	orders  *json.Encoder
	answers *json.Decoder
}

// order is what the first node tells another. The answer is Noted, with what the node has added.
type order struct {
	Do      string
	Noted   objects
	Started time.Time
}

// boot starts a machine and plugs it into the bridge that run.sh has made.
func (n *node) boot(number int) *machine {
	command := exec.Command(os.Args[0], append(os.Args[1:], fmt.Sprint("-number=", number))...)
	command.SysProcAttr = &syscall.SysProcAttr{
		Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS,
	}
	orders, err := command.StdinPipe()
	must(err)
	answers, theirs, err := os.Pipe()
	must(err)
	command.Stdout, command.Stderr, command.ExtraFiles = os.Stdout, os.Stderr, []*os.File{theirs}
	must(command.Start())
	must(theirs.Close())
	ip("link add %s type veth peer name eth0 netns %d", nodeName(number), command.Process.Pid)
	ip("link set %s master switch up", nodeName(number))
	m := &machine{number, json.NewEncoder(orders), json.NewDecoder(answers)}
	m.tell(order{Do: "boot", Started: n.started})
	return m
}

// tell returns when the machine has carried out the order.
func (m *machine) tell(o order) (noted objects) {
	must(m.orders.Encode(o))
	if err := m.answers.Decode(&noted); err != nil {
		must(fmt.Errorf("%s did not %s: %w", nodeName(m.number), o.Do, err))
	}
	return noted
}

// obey is the life of a machine.
func (n *node) obey() {
	const answersFile = 3
	syscall.CloseOnExec(answersFile) // The first node must notice if this driver ends.
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.NewFile(answersFile, "answers"))
	kubeconfig, err := os.ReadFile(superAdmin) // This is still the first node's /etc.
	must(err)
	for {
		var o order
		if orders.Decode(&o) != nil {
			return
		}
		switch o.Do {
		case "boot":
			n.started = o.Started
			n.furnish()
		case "join":
			n.join(kubeconfig)
		case "reset":
			n.reset()
		case "check":
			n.expect(o.Noted)
			n.createNext(o.Noted)
		default:
			must(fmt.Errorf("unknown order %q", o.Do))
		}
		must(answers.Encode(o.Noted))
	}
}

// furnish gives a machine its name, address, folders and configuration.
func (n *node) furnish() {
	folder := filepath.Dir(n.config)
	home := filepath.Join(folder, nodeName(n.number))
	for _, path := range []string{"/etc", "/var/lib"} {
		must(os.MkdirAll(home+path, 0o700))
		must(syscall.Mount(home+path, path, "", syscall.MS_BIND, ""))
	}
	must(os.WriteFile("/etc/hosts", []byte("127.0.0.1 localhost\n"), 0o600))
	must(syscall.Sethostname([]byte(nodeName(n.number))))
	ip("link set lo up")
	ip("link set eth0 up")
	ip("address add %s/24 dev eth0", nodeAddress(n.number))
	// kubeadm looks for the interface of the default route.
	ip("route add default via %s", nodeAddress(1))

	template, err := os.ReadFile(filepath.Join(folder, "join.yaml"))
	must(err)
	n.logs, n.config = home, filepath.Join(home, "join.yaml")
	config := strings.ReplaceAll(string(template), "ADDRESS", nodeAddress(n.number))
	must(os.WriteFile(n.config, []byte(config), 0o600))
}

func ip(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	if output, err := exec.Command("ip", strings.Fields(line)...).CombinedOutput(); err != nil {
		must(fmt.Errorf("ip %s: %w: %s", line, err, output))
	}
}
