package contract

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// wires carry all traffic between members. Each member advertises a proxy as its peer URL. A fault
// hits the connections that its victim has dialed as well as those that it has accepted.
type wires struct {
	mutex   sync.Mutex
	changed *sync.Cond
	pids    map[*server]int
	open    map[net.Conn]wire
	victim  *server
	cut     bool          // nothing passes, not even the end of a connection
	delay   time.Duration // of each direction
}

// wire names the ends of one connection.
type wire struct{ from, to *server }

func (w wire) touches(s *server) bool { return w.from == s || w.to == s }

// newWires puts a proxy before each member. The members must not run yet.
func newWires(t *testing.T, members []*server) *wires {
	w := &wires{pids: map[*server]int{}, open: map[net.Conn]wire{}}
	w.changed = sync.NewCond(&w.mutex)
	t.Cleanup(func() { w.heal(true) })
	advertise(members, func(s *server) string {
		listener, err := net.Listen("tcp", freeAddress(t))
		must(t, err)
		t.Cleanup(func() { _ = listener.Close() })
		go func() {
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				go w.serve(conn, s)
			}
		}()
		url := "http://" + listener.Addr().String()
		s.flags = append(s.flags, "--initial-advertise-peer-urls="+url)
		return url
	})
	return w
}

// run starts members and waits until they serve.
func (w *wires) run(members ...*server) {
	for _, s := range members {
		s.launch()
		w.change(func() { w.pids[s] = s.process.Process.Pid })
	}
	for _, s := range members {
		s.ready()
	}
}

func (w *wires) change(do func()) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	do()
	w.changed.Broadcast()
}

func (w *wires) isolate(s *server) { w.change(func() { w.victim, w.cut = s, true }) }

func (w *wires) slow(s *server, by time.Duration) { w.change(func() { w.victim, w.delay = s, by }) }

// heal ends the fault. Bytes that were held arrive late, or are lost with their connection.
func (w *wires) heal(lose bool) {
	w.change(func() {
		for conn, ends := range w.open {
			if lose && ends.touches(w.victim) {
				_ = conn.Close()
			}
		}
		w.victim, w.cut, w.delay = nil, false, 0
	})
}

// hold returns when something that was sent at this time may arrive.
func (w *wires) hold(ends wire, sent time.Time) {
	w.mutex.Lock()
	for w.cut && ends.touches(w.victim) {
		w.changed.Wait()
	}
	if ends.touches(w.victim) {
		sent = sent.Add(w.delay)
	}
	w.mutex.Unlock()
	time.Sleep(time.Until(sent))
}

func (w *wires) serve(in net.Conn, to *server) {
	defer in.Close()
	ends := wire{w.dialer(in), to}
	if ends.from == nil {
		return // It could pass a partition. A member dials again.
	}
	w.hold(ends, time.Now())
	out, err := net.Dial("tcp", to.peer)
	if err != nil {
		return
	}
	w.change(func() { w.open[in], w.open[out] = ends, ends })
	var back sync.WaitGroup
	back.Go(func() { w.carry(ends, out, in) })
	w.carry(ends, in, out)
	back.Wait()
	w.change(func() {
		delete(w.open, in)
		delete(w.open, out)
	})
}

// carry copies one direction. It reads ahead, so that delays do not add up.
func (w *wires) carry(ends wire, from, to net.Conn) {
	type packet struct {
		bytes string
		sent  time.Time
	}
	packets := make(chan packet, 256)
	go func() {
		defer close(packets)
		buffer := make([]byte, 32<<10)
		for {
			n, err := from.Read(buffer)
			packets <- packet{string(buffer[:n]), time.Now()}
			if err != nil {
				return
			}
		}
	}()
	for p := range packets {
		w.hold(ends, p.sent)
		_, _ = to.Write([]byte(p.bytes)) // The other direction notices a broken connection.
	}
	_ = to.Close()
}

// dialer finds the member that owns the other end of a connection. It asks the kernel, so it works
// for any peer protocol.
func (w *wires) dialer(conn net.Conn) *server {
	port := func(a net.Addr) string { return fmt.Sprintf(":%04X", a.(*net.TCPAddr).Port) }
	theirs, ours := port(conn.RemoteAddr()), port(conn.LocalAddr())
	table, _ := os.ReadFile("/proc/net/tcp")
	socket := ""
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); len(f) > 9 && strings.HasSuffix(f[1], theirs) && strings.HasSuffix(f[2], ours) {
			socket = "socket:[" + f[9] + "]"
		}
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for s, pid := range w.pids {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, file := range files {
			if target, err := os.Readlink(file); err == nil && target == socket {
				return s
			}
		}
	}
	return nil
}
