package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"chorale/cmd/bench/laps"
	"chorale/cmd/bench/live"
	"chorale/cmd/bench/volume"
	"chorale/internal/disk"

	"golang.org/x/sync/errgroup"
)

const (
	crowdAccounts = 100_000
	crowdClients  = 1000
)

// The results of the scenario crowd.
const (
	crowdTime      = "crowd: until the last client is done, s"
	crowdDelivered = "crowd: delivered within the limit, %"
	crowdReads     = "crowd: disk reads"
	crowdSize      = "crowd: data directory, GB"

	// limitedDisk precedes the results with -iops.
	limitedDisk = "limited disk, "
)

// crowd is the scenario in which many clients read one account each from one server, with cold caches. It has the
// stream of `make bench NAME=history ARGS='-shape accounts'`.
type crowd struct {
	work, plot string
	loadOnly   bool
	limit      time.Duration
	iops       int
	messages   uint64
	binary     string // of Chorale
	tools      string // the directory with the other programs
}

func (c *crowd) flags() {
	flag.StringVar(&c.work, "work", "", "in crowd, keep the data in this `directory`, and use it again")
	flag.BoolVar(&c.loadOnly, "load-only", false, "in crowd, fill -work and measure nothing")
	flag.DurationVar(&c.limit, "limit", 2*time.Minute, "in crowd, stop the clients after this time")
	flag.IntVar(&c.iops, "iops", 0, "in crowd, also measure with this many disk `reads` per second (needs root)")
	flag.StringVar(&c.plot, "plot", "", "draw the result of crowd in this SVG `file`")
}

// archive is one server that stores a history.
type archive interface {
	// Start starts the server on a directory that is empty, or that Load has filled.
	Start(ctx context.Context, dir string) error
	// Load stores the first messages of a stream.
	Load(ctx context.Context, s *laps.Stream, messages uint64) error
	// Connect prepares a client, which lasts until Stop.
	Connect(ctx context.Context) (recoverer, error)
	// Publisher returns a function that adds a message to the history. It has its own connection, until Stop.
	Publisher(ctx context.Context) (publish func(topic string, payload []byte) error, err error)
	// PID returns the ID of the server's main process.
	PID() int
	Stop()
}

// recoverer passes the messages of a subtree to its check, until it has all.
type recoverer func(context.Context, *laps.Check) error

// outcome is what the clients have achieved. Its fields have the same names in the JSON of `make bench NAME=history`.
type outcome struct {
	Seconds   float64
	Messages  uint64
	DiskReads uint64 `json:"disk_reads"` // 0 if they can't be counted
}

// run measures a system on this machine's disk, and then on the limited one.
func (c crowd) run(ctx context.Context, name string, add func(what string, value float64)) error {
	unlimited := c
	unlimited.iops = 0
	if err := unlimited.runOnce(ctx, name, add); err != nil || c.loadOnly {
		return err
	}

	size, err := sizeOf(filepath.Join(c.work, name))
	if err != nil {
		return err
	}
	add(crowdSize, float64(size)/1e9)

	if c.iops == 0 {
		return nil
	}
	return c.runOnce(ctx, name, func(what string, value float64) { add(limitedDisk+what, value) })
}

// sizeOf returns the bytes of all files below dir, including the server's write-ahead log.
func sizeOf(dir string) (bytes int64, err error) {
	err = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			bytes += info.Size()
		}
		return err
	})
	return bytes, err
}

// runOnce loads a system unless that was done before, and measures it.
func (c crowd) runOnce(ctx context.Context, name string, add func(what string, value float64)) (err error) {
	s := laps.Accounts(crowdAccounts, "middle")
	history := s.History(c.messages)
	var checks []*laps.Check
	var want uint64
	for _, key := range s.Keys().Spread(crowdClients) {
		part := s.Keys().Part(key)
		checks = append(checks, history.First(part))
		want += history.Count(part)
	}

	var o outcome
	switch dir := filepath.Join(c.work, name); name {
	case "chorale":
		o, err = c.runHistory(ctx, dir)
	case "js":
		o, err = c.runArchive(ctx, &jetStreamArchive{binary: filepath.Join(c.tools, "nats-server")}, dir, s, checks)
	case "postgres":
		o, err = c.runArchive(ctx, &postgres{}, dir, s, checks)
	}

	if err == nil && !c.loadOnly {
		add(crowdTime, o.Seconds)
		add(crowdDelivered, 100*float64(o.Messages)/float64(max(want, 1)))
		if o.DiskReads > 0 {
			add(crowdReads, float64(o.DiskReads))
		}
	}
	return err
}

// runHistory measures Chorale with the program of `make bench NAME=history`, which knows when compaction is done.
func (c crowd) runHistory(ctx context.Context, dir string) (outcome, error) {
	file := filepath.Join(c.tools, "history.json")
	cmd := exec.CommandContext(ctx, filepath.Join(c.tools, "history"), "-chorale", c.binary, "-work", dir, "-json", file,
		"-shape", "accounts", "-accounts", fmt.Sprint(crowdAccounts), "-clients", fmt.Sprint(crowdClients),
		"-steps", fmt.Sprint(c.messages))
	if c.loadOnly {
		cmd.Args = append(cmd.Args, "-grow-only")
	} else {
		cmd.Args = append(cmd.Args, "-only", "crowd, one each", "-timeout", c.limit.String(), "-iops", fmt.Sprint(c.iops))
	}
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil || c.loadOnly {
		return outcome{}, err
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return outcome{}, err
	}
	var results struct {
		Steps []struct {
			Messages   uint64
			Recoveries []outcome
		}
	}
	if err := json.Unmarshal(text, &results); err != nil {
		return outcome{}, err
	}

	last := results.Steps[len(results.Steps)-1]
	if last.Messages != c.messages {
		return outcome{}, fmt.Errorf("%s has %d messages: change -messages or -work", dir, last.Messages)
	}
	return last.Recoveries[0], nil
}

// runArchive measures JetStream or PostgreSQL. Connecting is not part of the measured time.
func (c crowd) runArchive(
	ctx context.Context, a archive, dir string, s *laps.Stream, checks []*laps.Check,
) (o outcome, err error) {
	if err := c.load(ctx, a, dir, s); err != nil || c.loadOnly {
		return o, err
	}

	defer a.Stop()
	if err := a.Start(ctx, dir); err != nil {
		return o, err
	}

	clients := make([]recoverer, len(checks))
	for i := range clients {
		clients[i], err = a.Connect(ctx)
		if err != nil {
			return o, err
		}
	}
	if err := dropPageCache(dir); err != nil {
		return o, err
	}

	publish, err := a.Publisher(ctx)
	if err != nil {
		return o, err
	}
	// The live messages stay in dir. They match no client's filter, so it can be used again.
	reads, err := volume.During(a.PID(), dir, c.iops, func() error {
		return live.During("bank/live", publish, func() (err error) {
			o, err = c.recoverAll(ctx, clients, checks)
			return err
		})
	})
	o.DiskReads = reads
	return o, err
}

// recoverAll runs all clients at once.
func (c crowd) recoverAll(ctx context.Context, clients []recoverer, checks []*laps.Check) (o outcome, err error) {
	begin := time.Now()
	limited, cancel := context.WithTimeout(ctx, c.limit)
	defer cancel()
	group, running := errgroup.WithContext(limited)
	for i, check := range checks {
		group.Go(func() error { return clients[i](running, check) })
	}
	err = group.Wait()

	o.Seconds = min(time.Since(begin), c.limit).Seconds()
	for _, check := range checks {
		o.Messages += check.Messages
	}

	if errors.Is(limited.Err(), context.DeadlineExceeded) { // the report shows how far the clients got
		return o, nil
	}
	return o, err
}

// load fills dir, unless a file in it says that this was done.
func (c crowd) load(ctx context.Context, a archive, dir string, s *laps.Stream) error {
	loaded := filepath.Join(dir, fmt.Sprint("loaded-", c.messages))
	if _, err := os.Stat(loaded); err == nil {
		return nil
	}
	if _, err := os.Stat(dir); err == nil {
		return fmt.Errorf("%s doesn't have %d messages: delete it, or change -messages or -work", dir, c.messages)
	}

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	defer a.Stop()
	if err := a.Start(ctx, dir); err != nil {
		return err
	}

	begin := time.Now()
	if err := a.Load(ctx, s, c.messages); err != nil {
		return err
	}
	log.Printf("  loaded %d messages in %.1f s", c.messages, time.Since(begin).Seconds())
	return os.WriteFile(loaded, nil, 0o600)
}

// dropPageCache removes the files below dir from the page cache.
func dropPageCache(dir string) error {
	if err := exec.Command("sync", "--file-system", dir).Run(); err != nil { // the kernel keeps dirty pages
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		if f, err := disk.OS(dir).Open(path); err == nil { // the server may have deleted the file
			disk.Forget(f)
			f.Close()
		}
		return nil
	})
}

// startTimeout is how long a server may take to open its history, or to close it.
const startTimeout = 2 * time.Minute

// shutDown lets a server write its state and exit. cmd may be nil, or not started.
func shutDown(cmd *exec.Cmd) {
	if cmd == nil || cmd.Process == nil {
		return
	}
	_ = cmd.Process.Signal(os.Interrupt) // it may have exited already
	defer time.AfterFunc(startTimeout, func() { _ = cmd.Process.Kill() }).Stop()
	_ = cmd.Wait()
}
