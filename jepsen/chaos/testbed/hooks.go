//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// HooksSyntax explains the format of a hooks file to users.
const HooksSyntax = `A hooks file has one shell command per line. A fault can run only if its hooks are defined.

  kill    ssh $HOST systemctl kill --signal KILL chorale
  stop    ssh $HOST systemctl stop chorale
  start   ssh $HOST systemctl start chorale
  pause   ssh $HOST systemctl kill --signal STOP chorale
  resume  ssh $HOST systemctl kill --signal CONT chorale
  cut     ssh $HOST iptables -A INPUT -s $FROM_HOST -j DROP
  mend    ssh $HOST iptables -D INPUT -s $FROM_HOST -j DROP

$NODE is the ID of the node, and $HOST and $PORT are its API address. "cut" must drop the
packets that the node receives from $FROM_NODE at $FROM_HOST. Each command must finish within
a minute.

The tool checks that a hook has worked. After kill, stop and pause, the node must stop answering.
After cut, a node that is cut off from the leader must stop following it. The fault's duration
starts then. If that doesn't happen within 15 s, the run can't pass. Try each fault alone first,
because a fault that overlaps can have the same effect.`

const hookTimeout = time.Minute

// Hooks are the shell commands that control an existing cluster, by name.
type Hooks map[string]string

var hookNames = []string{"kill", "stop", "start", "pause", "resume", "cut", "mend"}

// ParseHooks reads a hooks file.
func ParseHooks(text string) (Hooks, error) {
	h := Hooks{}
	for i, line := range strings.Split(text, "\n") {
		switch words := strings.Fields(line); {
		case len(words) == 0 || words[0][0] == '#':
		case !slices.Contains(hookNames, words[0]):
			return nil, fmt.Errorf("line %d: unknown hook %q: want %s", i+1, words[0], strings.Join(hookNames, ", "))
		case len(words) == 1 || h[words[0]] != "":
			return nil, fmt.Errorf("line %d: the hook %s needs exactly one command", i+1, words[0])
		default:
			h[words[0]] = strings.TrimSpace(strings.Replace(line, words[0], "", 1))
		}
	}
	return h, nil
}

// lack returns an error unless there are hooks both to inject and to undo the faults with this need.
func (h Hooks) lack(need Need) error {
	pair, ok := map[Need][2]string{
		Kills: {"kill", "start"}, Stops: {"stop", "start"}, Pauses: {"pause", "resume"}, Cuts: {"cut", "mend"},
	}[need]
	switch {
	case !ok:
		return errors.New("it works only on a cluster that chorale-chaos starts")
	case h[pair[0]] == "" || h[pair[1]] == "":
		return fmt.Errorf("it needs the hooks %s and %s", pair[0], pair[1])
	}
	return nil
}

// run runs a hook for a node. The hooks "cut" and "mend" also get the node that sends the packets.
func (h Hooks) run(name string, n, from *Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), hookTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, "sh", "-c", h[name])
	cmd.SysProcAttr = ownGroup()
	cmd.WaitDelay = time.Second // a command may leave a process in the background
	cmd.Env = append(cmd.Environ(), n.variables("")...)
	if from != nil {
		cmd.Env = append(cmd.Env, from.variables("FROM_")...)
	}

	if out, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("the hook %s failed for %s: %v: %s", name, n.Name, err, strings.TrimSpace(string(out)))
	}
	return nil
}

func (n *Node) variables(prefix string) []string {
	host, port, _ := net.SplitHostPort(n.proc.API) // the client has checked the address
	return []string{prefix + "NODE=" + n.Name, prefix + "HOST=" + host, prefix + "PORT=" + port}
}
