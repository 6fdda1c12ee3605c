package contract

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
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
	fault   linkFault
}

// linkFault says which connections are faulty, and how.
type linkFault struct {
	hits      func(wire) bool
	cut       bool          // nothing passes, not even the end of a connection
	delay     time.Duration // of each direction
	rate      int           // bytes per second of each direction; 0 is no limit
	packetMax int           // a connection stalls at the first larger packet; 0 is no limit
}

// around selects the connections between these members and the others.
func around(side ...*server) func(wire) bool {
	return func(w wire) bool { return slices.Contains(side, w.from) != slices.Contains(side, w.to) }
}

func (f linkFault) affects(ends wire) bool { return f.hits != nil && f.hits(ends) }

// wire names the ends of one connection.
type wire struct{ from, to *server }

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
		url := s.scheme() + listener.Addr().String()
		s.flags = append(s.flags, "--initial-advertise-peer-urls="+url)
		return url
	})
	return w
}

// run starts members and waits until they serve.
func (w *wires) run(members ...*server) {
	for _, s := range members {
		w.launch(s)
	}
	for _, s := range members {
		s.ready()
	}
}

// launch starts a member without waiting for it.
func (w *wires) launch(s *server) {
	s.launch()
	w.change(func() { w.pids[s] = s.process.Process.Pid })
}

func (w *wires) change(do func()) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	do()
	w.changed.Broadcast()
}

func (w *wires) inflict(fault linkFault) { w.change(func() { w.fault = fault }) }

func (w *wires) isolate(s *server) { w.inflict(linkFault{hits: around(s), cut: true}) }

func (w *wires) slow(s *server, by time.Duration) { w.inflict(linkFault{hits: around(s), delay: by}) }

// heal ends the fault. Bytes that were held arrive late, or are lost with their connection.
func (w *wires) heal(lose bool) {
	w.change(func() {
		for conn, ends := range w.open {
			if lose && w.fault.affects(ends) {
				_ = conn.Close()
			}
		}
		w.fault = linkFault{}
	})
}

// hold returns when a packet of this size that was sent at this time may arrive.
func (w *wires) hold(ends wire, sent time.Time, size int) {
	w.mutex.Lock()
	for w.fault.affects(ends) && (w.fault.cut || w.fault.packetMax > 0 && size > w.fault.packetMax) {
		w.changed.Wait()
	}
	fault := w.fault
	w.mutex.Unlock()
	if !fault.affects(ends) {
		return
	}
	time.Sleep(time.Until(sent.Add(fault.delay)))
	if fault.rate > 0 {
		time.Sleep(time.Duration(size) * time.Second / time.Duration(fault.rate))
	}
}

func (w *wires) serve(in net.Conn, to *server) {
	defer in.Close()
	ends := wire{w.dialer(in), to}
	if ends.from == nil {
		return // It could pass a partition. A member dials again.
	}
	w.hold(ends, time.Now(), 0)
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
		w.hold(ends, p.sent, len(p.bytes))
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
