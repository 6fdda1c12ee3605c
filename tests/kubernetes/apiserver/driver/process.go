package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
)

// program is a process that ends with this one.
type program struct {
	process *exec.Cmd
	exited  chan struct{}
	log     string
}

// startProgram starts a binary, with its output in a file in dir.
func startProgram(dir, binary string, flags ...string) (*program, error) {
	p := &program{
		process: exec.Command(binary, flags...),
		exited:  make(chan struct{}),
		log:     filepath.Join(dir, filepath.Base(binary)+".log"),
	}
	log, err := os.Create(p.log)
	if err != nil {
		return nil, err
	}
	p.process.Stdout, p.process.Stderr = log, log
	p.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error, 1)
	go func() {
		// A child whose parent's thread ends gets its Pdeathsig, so this thread stays with it.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(p.exited)
		defer log.Close()
		err := p.process.Start()
		started <- err
		if err == nil {
			p.process.Wait()
		}
	}()
	return p, <-started
}

func (p *program) running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

func (p *program) kill() {
	if p.running() {
		p.process.Process.Kill()
		<-p.exited
	}
}
