package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

const (
	manifests = "/etc/kubernetes/manifests"
	// The kubelet's default between SIGTERM and SIGKILL.
	stopWithin = 30 * time.Second
)

// process is a program that runs until it is stopped.
type process struct {
	name    string
	log     string
	running *os.Process
	exited  chan struct{}
	result  error // of the process, once exited is closed
}

// start starts a program that logs to logs/NAME.log, after what is there.
func start(logs, name string, command *exec.Cmd) (*process, error) {
	p := &process{name: name, log: filepath.Join(logs, name+".log"), exited: make(chan struct{})}
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	command.Stdout, command.Stderr = log, log
	if err := command.Start(); err != nil {
		return nil, err
	}
	p.running = command.Process
	go func() {
		p.result = command.Wait()
		close(p.exited)
	}()
	return p, nil
}

// until repeats an attempt until it succeeds, the process ends or the time is over.
func (p *process) until(within time.Duration, attempt func() error) error {
	deadline := time.After(within)
	for {
		err := attempt()
		if err == nil {
			return nil
		}
		select {
		case <-p.exited:
			return fmt.Errorf("%s ended by itself (%v), see %s", p.name, p.result, p.log)
		case <-deadline:
			return fmt.Errorf("%s is not ready within %v, see %s: %w", p.name, within, p.log, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// stop ends the process as the kubelet and systemd do, and waits until it is gone.
func (p *process) stop() error {
	select {
	case <-p.exited:
		return fmt.Errorf("%s ended by itself (%v), see %s", p.name, p.result, p.log)
	default:
	}
	if err := p.running.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.exited:
		return nil
	case <-time.After(stopWithin):
		return fmt.Errorf("%s still runs %v after SIGTERM, see %s", p.name, stopWithin, p.log)
	}
}

// pod is a static pod whose only container runs as a process.
type pod struct {
	*process
	container corev1.Container
}

// startPod starts what a manifest says, as it stands there. The image is a folder with its program.
func startPod(logs, name, image string) (*pod, error) {
	container, err := readManifest(name)
	if err != nil {
		return nil, err
	}
	command := exec.Command(filepath.Join(image, container.Command[0]), container.Command[1:]...)
	command.Env = []string{"PATH=" + image}
	for _, variable := range container.Env {
		command.Env = append(command.Env, variable.Name+"="+variable.Value)
	}
	running, err := start(logs, name+"-"+filepath.Base(image), command)
	return &pod{running, container}, err
}

func readManifest(name string) (container corev1.Container, err error) {
	text, err := os.ReadFile(filepath.Join(manifests, name+".yaml"))
	if err != nil {
		return container, err
	}
	var manifest corev1.Pod
	if err := yaml.UnmarshalStrict(text, &manifest); err != nil {
		return container, fmt.Errorf("the manifest of %s: %w", name, err)
	}
	if len(manifest.Spec.Containers) != 1 {
		return container, fmt.Errorf("the manifest of %s has not one container", name)
	}
	return manifest.Spec.Containers[0], nil
}

// flag is the value of a flag on the container's command line.
func (p *pod) flag(name string) string {
	for _, argument := range p.container.Command {
		if value, found := strings.CutPrefix(argument, "--"+name+"="); found {
			return value
		}
	}
	return ""
}

// probe asks as the kubelet does: whose certificate it is does not matter, and a status from 200 to
// 399 is a success.
func (p *pod) probe(probe *corev1.Probe) error {
	ctx, cancel := context.WithTimeout(
		context.Background(), time.Duration(probe.TimeoutSeconds)*time.Second)
	defer cancel()
	url := p.url(probe.HTTPGet)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := (&http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		DisableKeepAlives: true,
	}).RoundTrip(request)
	if err != nil {
		return err
	}
	response.Body.Close()
	if response.StatusCode < 200 || response.StatusCode >= 400 {
		return fmt.Errorf("%s answers %s", url, response.Status)
	}
	return nil
}

// url is what a probe asks. Its port may be one that the container names.
func (p *pod) url(get *corev1.HTTPGetAction) string {
	port := get.Port.String()
	for _, named := range p.container.Ports {
		if named.Name == port {
			port = fmt.Sprint(named.ContainerPort)
		}
	}
	scheme := strings.ToLower(string(get.Scheme))
	return fmt.Sprintf("%s://%s%s", scheme, net.JoinHostPort(get.Host, port), get.Path)
}
