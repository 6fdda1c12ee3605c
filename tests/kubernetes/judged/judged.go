// Package judged runs the server that is being judged as a process of its own and knows nothing of
// it but its command line, the line it logs when it serves, and its signals.
package judged

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"
)

const (
	readyLine   = "ready to serve client requests"
	readyWithin = 30 * time.Second
	stopWithin  = 10 * time.Second
)

// Binary names the server to judge: RINGBOLT_BIN, or with JUDGE=etcd the real etcd in ETCD_BIN.
func Binary() (string, error) {
	variable, fallback := "RINGBOLT_BIN", "../../../target/release/ringbolt"
	switch judge := os.Getenv("JUDGE"); judge {
	case "", "ringbolt":
	case "etcd":
		variable, fallback = "ETCD_BIN", "etcd"
	default:
		return "", fmt.Errorf("JUDGE=%q: only etcd and ringbolt can be judged", judge)
	}
	path := os.Getenv(variable)
	if path == "" {
		path = fallback
	}
	found, err := exec.LookPath(path)
	if err != nil {
		return "", fmt.Errorf("no server to judge, set %s: %w", variable, err)
	}
	return filepath.Abs(found)
}

// Server is one server with its folder and its ports; both stay the same over restarts.
type Server struct {
	binary   string
	dir      string
	endpoint string
	flags    []string
	exited   chan error // of the process that runs now; nil if none does
	process  *os.Process
}

// New picks free ports for a server that keeps its data and its log in dir. It starts nothing.
func New(dir string, flags ...string) (*Server, error) {
	members, err := NewCluster([]string{dir}, flags...)
	if err != nil {
		return nil, err
	}
	return members[0], nil
}

// NewCluster does the same for one member in each of dirs. None serves before a majority runs, so
// the caller has to start them concurrently.
func NewCluster(dirs []string, flags ...string) ([]*Server, error) {
	binary, err := Binary()
	if err != nil {
		return nil, err
	}
	var members []*Server
	var peers []string
	for number, dir := range dirs {
		var urls [2]string
		for i := range urls {
			port, err := ReservePort()
			if err != nil {
				return nil, err
			}
			urls[i] = fmt.Sprintf("http://127.0.0.1:%d", port)
		}
		name, client, peer := fmt.Sprintf("judged-%d", number), urls[0], urls[1]
		peers = append(peers, name+"="+peer)
		members = append(members, &Server{binary: binary, dir: dir, endpoint: client, flags: []string{
			"--name=" + name,
			"--data-dir=" + filepath.Join(dir, "data"),
			"--listen-client-urls=" + client,
			"--advertise-client-urls=" + client,
			"--listen-peer-urls=" + peer,
			"--initial-advertise-peer-urls=" + peer,
		}})
	}
	for _, member := range members {
		member.flags = append(member.flags, "--initial-cluster="+strings.Join(peers, ","))
		member.flags = append(member.flags, flags...)
	}
	return members, nil
}

// Endpoint is the client URL.
func (s *Server) Endpoint() string { return s.endpoint }

// PID is the process of the last start.
func (s *Server) PID() int { return s.process.Pid }

// LogPath is the file with all that the server wrote to stderr, over all its starts.
func (s *Server) LogPath() string { return filepath.Join(s.dir, "server.log") }

// Start starts the server and returns once it says that it serves.
func (s *Server) Start() error {
	if s.exited != nil {
		return errors.New("the server runs already")
	}
	log, err := os.OpenFile(s.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	cmd := exec.Command(s.binary, s.flags...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	started, exited := make(chan error, 1), make(chan error, 1)
	ready := make(chan struct{})
	go func() {
		defer log.Close()
		// A child whose parent's thread ends gets its Pdeathsig, so this thread stays with it.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err != nil {
			return
		}
		copyLog(log, stderr, ready)
		exited <- cmd.Wait()
	}()
	if err := <-started; err != nil {
		return err
	}
	s.process, s.exited = cmd.Process, exited
	select {
	case <-ready:
		return nil
	case err := <-exited:
		s.exited = nil
		return fmt.Errorf("the server ended before it served: %v\n%s", err, s.LogTail())
	case <-time.After(readyWithin):
		return errors.Join(
			fmt.Errorf("no line %q within %v\n%s", readyLine, readyWithin, s.LogTail()), s.Kill())
	}
}

// Kill ends the server with SIGKILL.
func (s *Server) Kill() error {
	if s.exited == nil {
		return nil
	}
	if err := s.process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-s.exited
	s.exited = nil
	return nil
}

// Stop ends the server with SIGTERM. A server that ended by itself before, or that does not end
// soon, is an error.
func (s *Server) Stop() error {
	if s.exited == nil {
		return nil
	}
	select {
	case err := <-s.exited:
		s.exited = nil
		return fmt.Errorf("the server ended by itself: %v\n%s", err, s.LogTail())
	default:
	}
	if err := s.process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-s.exited:
		s.exited = nil
		return nil
	case <-time.After(stopWithin):
		return errors.Join(fmt.Errorf("the server still ran %v after SIGTERM", stopWithin), s.Kill())
	}
}

// LogTail is the end of the server's log.
func (s *Server) LogTail() string {
	const bytesMax = 4 << 10
	log, err := os.ReadFile(s.LogPath())
	if err != nil {
		return err.Error()
	}
	return string(log[max(0, len(log)-bytesMax):])
}

// copyLog copies the server's log until it ends and closes ready at the first ready line.
func copyLog(log io.Writer, stderr io.Reader, ready chan<- struct{}) {
	lines := bufio.NewReader(stderr)
	for {
		line, err := lines.ReadBytes('\n')
		log.Write(line)
		var entry struct{ Msg string }
		if ready != nil && json.Unmarshal(line, &entry) == nil && entry.Msg == readyLine {
			close(ready)
			ready = nil
		}
		if err != nil {
			return
		}
	}
}

// ReservePort reserves a port of 127.0.0.1 until this process ends, with a socket that does not
// listen. A server can still listen there, because both set SO_REUSEADDR.
func ReservePort() (int, error) {
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	bindErr := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	optionErr := syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	bound, nameErr := syscall.Getsockname(socket)
	if err := errors.Join(bindErr, optionErr, nameErr); err != nil {
		syscall.Close(socket)
		return 0, err
	}
	return bound.(*syscall.SockaddrInet4).Port, nil
}
