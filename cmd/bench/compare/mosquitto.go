package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"

	"chorale/jepsen/procs"
)

// mosquitto is one Mosquitto with its messages in memory, which is its default. It takes part only in the scenario
// mqtt. Unlike Chorale, it neither replicates nor syncs a message.
type mosquitto struct{ proc *exec.Cmd }

// findMosquitto returns the path of the program, or "". Debian installs it outside the PATH of most users.
func findMosquitto() string {
	for _, name := range []string{"mosquitto", "/usr/sbin/mosquitto"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// mosquittoConfig lifts the limits on the messages for a subscriber. By default, Mosquitto drops those after 1,000. The
// scenario waits until its subscriber has every message.
const mosquittoConfig = `listener %s %s
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 0
max_inflight_messages 1024
`

func (m *mosquitto) StartMQTT(_ context.Context, dir string) (addresses []string, err error) {
	if addresses, err = procs.FreePorts(1); err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(addresses[0])
	if err != nil {
		return nil, err
	}

	file := filepath.Join(dir, "mosquitto.conf")
	if err := os.WriteFile(file, fmt.Appendf(nil, mosquittoConfig, port, host), 0o600); err != nil {
		return nil, err
	}

	server := exec.Command(findMosquitto(), "-c", file)
	if err := server.Start(); err != nil {
		return nil, err
	}
	m.proc = server
	return addresses, nil
}

func (m *mosquitto) Stop() {
	if m.proc != nil {
		_ = kill(m.proc)
	}
	m.proc = nil
}

func (m *mosquitto) PIDs() []int { return []int{m.proc.Process.Pid} }
