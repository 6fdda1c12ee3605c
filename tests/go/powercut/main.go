// powercut is the two halves of tests/guests/power-cut.
//
//	powercut load ...     in the guest: writes to a member, and marks each answer in the disk's log
//	powercut replay ...   outside: rebuilds the disk as power cuts would leave it, and starts a member
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const endpoint = "127.0.0.1:32450"

// A guest's processor is emulated, so its calls can be slow.
const callTimeout = 2 * time.Minute

func main() {
	commands := map[string]func(args []string) error{"load": load, "replay": replay}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: powercut load|replay [flags]; see tests/guests/power-cut")
		os.Exit(2)
	}
	if err := commands[os.Args[1]](os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func connect() (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
}

func callContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), callTimeout)
}
