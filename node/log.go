package node

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/time/rate"
)

const (
	// stoppedByError is logged when a node ends with an error.
	stoppedByError = "stopped by an error"

	repeatEvery = time.Hour   // how often a persistent fault is logged
	faultOver   = time.Minute // a fault is over if it hasn't occurred for this long
	// passingTime is how long calls between nodes may fail before that is logged. Gossip needs less time to say that a
	// node has stopped on purpose.
	passingTime = 5 * time.Second
	maxFaults   = 1000 // how many faults the filter remembers

	// These constants limit the rate of log lines from memberlist. Dropping repeated lines isn't enough: memberlist quotes
	// parts of invalid packets, so an attacker can make each line different.
	gossipBurst, gossipEvery = 100, 10 * time.Second
)

// logger returns the node's logger. At the levels debug and trace, it drops nothing. Otherwise the filter applies.
// Config.hush is for the nodes of RunDev, which stop together, and would each report the others as lost.
func (c Config) logger(filter *logFilter) hclog.Logger {
	out := c.LogOutput
	if out == nil {
		out = os.Stderr
	}

	var l hclog.Logger
	l = hclog.New(&hclog.LoggerOptions{
		Name: c.ID, Level: hclog.LevelFromString(c.LogLevel), JSONFormat: c.LogJSON, Output: out,
		Exclude: func(level hclog.Level, msg string, args ...any) bool {
			switch {
			case l.GetLevel() <= hclog.Debug:
				return false
			case c.hush != nil && c.hush() && level >= hclog.Warn:
				return msg != stoppedByError
			}
			return filter.excludes(msg, args, time.Now())
		},
	})
	return l
}

// reload reads the log level and the TLS files again.
func (p *process) reload() {
	p.reloadTLS.Notify()
	level, err := p.config.Reread()
	if err == nil && !slices.Contains(logLevels, level) {
		err = &ConfigError{"log-level", level, "want one of " + strings.Join(logLevels, ", ")}
	}
	if err != nil {
		p.log.Warn("SIGHUP: can't read the settings again, so nothing changes: correct the --config file, "+
			"and send SIGHUP again", "error", err)
		return
	}

	p.log.Info("SIGHUP: the log level is set; other settings need a restart", "log-level", level)
	p.log.SetLevel(hclog.LevelFromString(level))
}

// logFilter drops routine and repeated log lines from Raft and memberlist. Instead, it logs one line when another node
// stops, and one when that node is back. It is safe for concurrent use.
//
// The logger calls the filter, so the filter must not log while it holds mu.
type logFilter struct {
	mu     sync.Mutex
	states map[string]string // state of each node, from gossip
	faults map[string]fault
	gossip *rate.Limiter
}

// fault records when a fault last occurred and when it was last logged.
type fault struct {
	last, logged time.Time
	began        time.Time // since then, it has occurred at least once per passingTime
}

func newLogFilter() *logFilter {
	return &logFilter{
		states: map[string]string{},
		faults: map[string]fault{},
		gossip: rate.NewLimiter(rate.Every(gossipEvery), gossipBurst),
	}
}

// reportNodes logs which nodes have stopped or come back. During startup, it skips nodes that it hasn't seen alive yet.
func (f *logFilter) reportNodes(nodes []*api.MemberStatus, started bool, log hclog.Logger) {
	var changed []*api.MemberStatus
	f.mu.Lock()
	for _, n := range nodes {
		before, known := f.states[n.NodeId]
		alive := n.Gossip == "alive"
		stillAwaited := !known && !alive && !started
		if before == n.Gossip || stillAwaited {
			continue
		}

		f.states[n.NodeId] = n.Gossip
		if known || !alive {
			changed = append(changed, n)
		}
	}
	f.mu.Unlock()

	for _, n := range changed {
		switch n.Gossip {
		case "alive":
			log.Info("another node is back", "node", n.NodeId)
		case "left", "drained", "refused":
			log.Info("another node has stopped", "node", n.NodeId, "state", n.Gossip)
		default:
			log.Warn("another node doesn't answer", "node", n.NodeId)
		}
	}
}

var (
	// routine matches lines about normal starts, stops and elections. It also matches lines about stopped nodes, because
	// reportNodes already logs those nodes.
	routine = regexp.MustCompile(`^(no known peers|heartbeat timeout reached|Election timeout reached|` +
		`entering candidate state|` +
		`pre-vote campaign failed|peer has newer term|failed to get previous log|appendEntries rejected|` +
		`failed to contact$|failed to read metadata: .*no such file|` +
		`rejecting (pre-)?vote request since (we have a leader|our last (term|index) is greater)|` +
		`found temporary snapshot$|` + // one is being written; a start removes those of a crash
		`failed to get log: log not found$|failed to take snapshot: (nothing new|cannot take snapshot now)|` +
		`memberlist: (Suspect|Marking|Refuting|Conflicting address|Got ping for unexpected node) )|` +
		`(transport shutdown|use of closed network connection|this node has no cluster yet)$`)
	// calling matches Raft's lines about a call to another node. Their first argument names that node.
	calling = regexp.MustCompile(`^failed to (heartbeat to|appendEntries to|make requestVote|` +
		`pipeline|start pipeline|install snapshot|send snapshot)`)
	// answering matches the other lines about traffic between nodes.
	answering = regexp.MustCompile(
		`^(failed to (decode incoming|flush response|copy snapshot|create snapshot to|take snapshot)|memberlist: )`)
	// passing matches the errors of such lines that a start, a stop or a new leader causes for a moment.
	passing = regexp.MustCompile(`EOF|connection refused|connection reset|broken pipe|canceled|` +
		`pipeline closed|dial tcp .*(timeout|no route)|` +
		`address of node .* is not known|no longer the leader|this node is (new|starting)|` +
		`another snapshot|already has the snapshot`)
	port = regexp.MustCompile(`:[0-9]+`)
)

// excludes reports whether a line is routine, or repeats a fault that was logged within repeatEvery. A failed call is
// routine if the other node has stopped on purpose. A lost connection is routine unless the failures last, although
// gossip says that the other node is alive.
func (f *logFilter) excludes(msg string, args []any, now time.Time) bool {
	line := msg
	for _, a := range args {
		if err, ok := a.(error); ok {
			line += ": " + err.Error()
		}
	}
	if routine.MatchString(line) {
		return true
	}

	gossip := strings.HasPrefix(msg, "memberlist: ")
	if line == msg && !gossip {
		return false // no error
	}
	call := calling.MatchString(msg) && len(args) > 1
	mayPass := (call || answering.MatchString(msg)) && passing.MatchString(line)

	// From here on, line identifies the fault.
	if len(args) > 1 {
		line += fmt.Sprint(args[1]) // in Raft's log lines, this argument names the other node
	}
	line = port.ReplaceAllString(line, "") // the port differs between connections

	f.mu.Lock()
	defer f.mu.Unlock()
	if call {
		state := f.states[nodeID(args[1])]
		stoppedOnPurpose := state == "left" || state == "drained"
		if stoppedOnPurpose || (mayPass && state != "alive") {
			return true
		}
	}

	if len(f.faults) >= maxFaults {
		clear(f.faults)
	}
	x := f.faults[line]
	if now.Sub(x.last) >= faultOver {
		x.logged = time.Time{}
	}
	if now.Sub(x.last) >= passingTime {
		x.began = now
	}

	tooEarly := mayPass && now.Sub(x.began) < passingTime
	repeated := now.Sub(x.logged) < repeatEvery
	excluded := tooEarly || repeated || (gossip && !f.gossip.AllowN(now, 1))

	x.last = now
	if !excluded {
		x.logged = now
	}
	f.faults[line] = x
	return excluded
}

// nodeID returns the ID of the node that an argument of Raft's log lines names. The addresses in Raft's
// configuration are IDs.
func nodeID(arg any) string {
	if s, ok := arg.(raft.Server); ok {
		return string(s.ID)
	}
	return fmt.Sprint(arg)
}
