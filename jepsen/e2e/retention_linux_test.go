package e2e

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/docs/doctest"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// This file checks that retention keeps the disks from filling up, and that the runbook for a full disk is safe.
//
// A bank runs on disks of the size that docs/how-to/sizing.md asks for. All sizes are 1/128 of the defaults, and a day
// lasts seconds. Besides its trades, the bank has balances, half of which are dormant, and contracts, which must stay
// for ever. They lie between the trades in the same files.

const (
	scale = 128

	accounts   = 512
	tradeBytes = 1024
	// A batch is small, because the Raft log keeps a minimum number of entries, which doesn't shrink with the scale.
	tradesPerBatch = 16
	// sizeFactor is the guide's factor for payloads of 1 KiB in quiet topics, which the projection stores twice.
	sizeFactor = 2 * 1.05

	trades   = "bank/trades/**"
	balances = "bank/balances/**"
)

var scaledFlags = []string{
	"--segment-size", "128KiB", "--store-size", "256KiB", "--run-size", "128MiB", "--tip-size", "2MiB",
	"--snapshot-size", "2MiB", "--disk-reserve", "8MiB",
}

// A schedule says how long and how much the bank publishes.
type schedule struct {
	days         int
	day          time.Duration
	tradesPerDay int
}

// A policySet is a way to set up retention, with its load.
type policySet struct {
	name     string
	policies []admin.RetentionPolicy
	// keptDays is how many days of the load the policies keep at most. The size of the disks follows from it.
	keptDays float64
	// officeHours makes the bank publish each week's messages on five days, for a third of each day.
	officeHours bool
	// subtree returns the subtree of the nth trade, or is nil if all go to bank/trades.
	subtree func(n int) string
	// lowersSize makes the operator follow the runbook with a lower size instead of a lower age. Days are so short here
	// that all trades soon exceed an age, whereas a size leaves a part of the files that must be rewritten.
	lowersSize bool
	// short includes the set in the short version of the test.
	short bool
}

func policySets(s schedule) []policySet {
	lastBalance := admin.RetentionPolicy{Filter: balances, KeepLast: 1}
	everything := []admin.RetentionPolicy{{Filter: "**", MaxAge: 8 * s.day}}
	bytesPerDay := uint64(s.tradesPerDay * tradeBytes)
	tradesPerTopic := 8 * s.tradesPerDay / accounts

	return []policySet{
		{name: "everything", policies: everything, keptDays: 8},
		// Eight days can have six working days, each with a fifth of a week's messages.
		{name: "office-hours", policies: everything, keptDays: 6 * 7.0 / 5, officeHours: true},
		{
			name:     "tutorial",
			policies: []admin.RetentionPolicy{{Filter: trades, MaxAge: 8 * s.day}, lastBalance},
			keptDays: 8,
			short:    true,
		},
		{
			name: "day-week-year",
			policies: []admin.RetentionPolicy{
				{Filter: "bank/quotes/**", MaxAge: s.day},
				{Filter: trades, MaxAge: 7 * s.day},
				{Filter: "bank/audit/**", MaxAge: 365 * s.day},
				lastBalance,
			},
			keptDays: 0.25*1 + 0.7*7 + 0.05*float64(s.days),
			subtree: func(n int) string {
				switch percent := n % 20 * 5; {
				case percent < 25:
					return "bank/quotes"
				case percent < 95:
					return "bank/trades"
				}
				return "bank/audit"
			},
		},
		{
			name:     "keep-last",
			policies: []admin.RetentionPolicy{{Filter: trades, KeepLast: uint64(tradesPerTopic)}, lastBalance},
			keptDays: float64(tradesPerTopic*accounts) / float64(s.tradesPerDay),
		},
		{
			name:       "bytes",
			policies:   []admin.RetentionPolicy{{Filter: trades, MaxBytes: 8 * bytesPerDay}, lastBalance},
			keptDays:   8,
			lowersSize: true,
			short:      true,
		},
	}
}

// TestRetention runs each set of policies for weeks, in which no node may refuse a message. It logs how much space the
// files have needed. If the trades have a limit of their own, it then fills the disks, and follows the runbook.
func TestRetention(t *testing.T) {
	if err := netns.Missing(); err != nil {
		t.Skip("small disks need a mount namespace:", err)
	}
	installed.Program(t, "bash")
	t.Parallel()

	s := schedule{days: 18, day: time.Second, tradesPerDay: 1024}
	if *weeks {
		s = schedule{days: 35, day: 4 * time.Second, tradesPerDay: 2048}
	}

	for _, set := range policySets(s) {
		if !set.short && !*weeks {
			continue
		}
		t.Run(set.name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t, s, set)
			b.runWeeks()

			limitsTrades := func(p admin.RetentionPolicy) bool { return p.Filter == trades }
			if slices.ContainsFunc(set.policies, limitsTrades) {
				b.fillDisks()
				b.followRunbook()
				b.checkLasting()
			}
		})
	}
}

// bank is a cluster on small disks, and its publisher.
type bank struct {
	*cluster
	schedule
	set policySet
	// history is the guide's estimate of the bytes on disk that the policies keep.
	history float64

	admin     *admin.Admin
	publisher *client.Publisher
	random    *rand.ChaCha8

	// These describe what was passed to the publisher. The payload of a balance or a contract is the number of its batch.
	batches   int
	balances  map[string]string // the newest payload, by topic
	contracts []string
}

func openBank(t *testing.T, s schedule, set policySet) *bank {
	b := &bank{
		schedule: s,
		set:      set,
		history:  set.keptDays * float64(s.tradesPerDay*tradeBytes) * sizeFactor,
		random:   rand.NewChaCha8([32]byte{}),
		balances: map[string]string{},
	}

	diskBytes := 2*int64(b.history) + (1536<<20)/scale
	mount := func(n *procs.Node) {
		must.OK(t, os.MkdirAll(n.Dir, 0o700))
		must.OK(t, syscall.Mount("none", n.Dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=700", diskBytes)))
		t.Cleanup(func() { must.OK(t, syscall.Unmount(n.Dir, syscall.MNT_DETACH)) })
	}
	b.cluster = start(t, procstest.Options{Binary: chorale, Flags: scaledFlags, Prepare: mount})

	cl := b.dial(b.Nodes...)
	t.Cleanup(func() { cl.Close() })
	b.admin = admin.New(cl)
	for _, p := range set.policies {
		b.setPolicy(p)
	}

	var err error
	b.publisher, err = cl.Publisher(client.PublisherOptions{})
	b.must(err)
	for account := range accounts {
		b.publishBalance(account)
	}
	return b
}

func (b *bank) setPolicy(p admin.RetentionPolicy) {
	b.eventually("the policy for "+p.Filter, func(ctx context.Context) error {
		_, err := b.admin.SetRetention(ctx, p)
		return err
	})
}

func (b *bank) publishBalance(account int) {
	topic, payload := fmt.Sprint("bank/balances/", account), strconv.Itoa(b.batches)
	b.balances[topic] = payload
	b.publisher.Publish(b.t.Context(), client.Message{Topic: topic, Payload: []byte(payload)})
}

// publishBatch publishes some trades, which don't compress, and now and then a balance and a contract. It doesn't wait.
func (b *bank) publishBatch() *client.Result {
	b.batches++
	if b.batches%5 == 0 {
		b.publishBalance(b.rng.IntN(accounts / 2))

		contract := strconv.Itoa(b.batches)
		b.contracts = append(b.contracts, contract)
		b.publisher.Publish(b.t.Context(), client.Message{Topic: "bank/contracts", Payload: []byte(contract)})
	}

	batch := make([]client.Message, tradesPerBatch)
	for i := range batch {
		subtree := "bank/trades"
		if b.set.subtree != nil {
			subtree = b.set.subtree(b.batches*tradesPerBatch + i)
		}
		batch[i] = client.Message{Topic: fmt.Sprint(subtree, "/", b.rng.IntN(accounts)), Payload: make([]byte, tradeBytes)}
		_, _ = b.random.Read(batch[i].Payload)
	}
	return b.publisher.PublishAtomic(b.t.Context(), batch...)
}

// runWeeks publishes all days of the schedule, and logs the space that they have needed.
func (b *bank) runWeeks() {
	ctx, stop := context.WithCancel(b.t.Context())
	var used spaceUsed
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	watching.Go(func() { used = b.watchSpace(ctx) })

	began := time.Now()
	for day := range b.days {
		b.runDay(day)
	}
	took := time.Since(began)
	stop()
	watching.Wait()

	published := float64(b.batches * tradesPerBatch * tradeBytes)
	b.t.Logf("%d days of %v, planned as %v. Relative to the history of %.1f MiB, the files took up to %.2f at rest, "+
		"and %.2f at the peak. A node wrote %.1f MiB of data files, %.1f times the payloads.",
		b.days, (took / time.Duration(b.days)).Round(10*time.Millisecond), b.day, b.history/(1<<20),
		float64(used.atRest)/b.history, float64(used.peak)/b.history,
		float64(used.written)/(1<<20), float64(used.written)/published)
}

// runDay publishes the messages of a day. It ends the test if a disk has been full, even if only for a moment: a
// publisher just waits then, and gets no error.
//
// A slow machine makes the day longer. The publisher never catches up on a later day, because an age limit would then
// keep more than the disks were sized for.
func (b *bank) runDay(day int) {
	began := time.Now()
	batches, open := b.tradesPerDay/tradesPerBatch, b.day
	if b.set.officeHours {
		batches, open = batches*7/5, b.day/3
		if isWeekend := day%7 >= 5; isWeekend {
			batches = 0
		}
	}

	for i := range batches {
		time.Sleep(time.Until(began.Add(open * time.Duration(i) / time.Duration(batches))))
		if !b.awaitAck(b.publishBatch()) {
			break
		}
	}
	time.Sleep(time.Until(began.Add(b.day)))

	for _, n := range b.Nodes {
		log, err := n.Log()
		b.must(err)
		if bytes.Contains(log, []byte("the disk is nearly full")) {
			b.t.Fatalf("on day %d, %s has refused messages because its disk was full:\n%s", day+1, n.Name, b.describe())
		}
	}
}

// awaitAck waits until a batch is stored, and returns true. It returns false if a majority of the disks is full first.
func (b *bank) awaitAck(r *client.Result) bool {
	for {
		ctx, cancel := context.WithTimeout(b.t.Context(), 500*time.Millisecond)
		_, err := r.Wait(ctx)
		stillWaits := err != nil && ctx.Err() != nil
		cancel()
		if !stillWaits {
			b.must(err)
			return true
		}

		full := 0
		for _, n := range b.Nodes {
			if b.status(b.t.Context(), n).GetDisk().GetLow() {
				full++
			}
		}
		if full > len(b.Nodes)/2 {
			return false
		}
	}
}

// status returns the status of a node, or nil if it doesn't answer.
func (b *bank) status(ctx context.Context, n *procs.Node) *api.GetStatusResponse {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	s, _ := b.admin.Status(ctx, n.API)
	return s
}

// spaceUsed describes the data files of a node, in bytes.
type spaceUsed struct {
	atRest  int64 // the most while no compaction job was active
	peak    int64 // the most at any time, with the files that were being written
	written int64 // all files that were seen
}

// watchSpace samples the first node's data files until ctx ends. It misses what lasts less than 50 ms.
func (b *bank) watchSpace(ctx context.Context) (used spaceUsed) {
	n := b.Nodes[0]
	seen := map[string]bool{}
	for sample := 0; wait.Sleep(ctx, 50*time.Millisecond); sample++ {
		var total int64
		entries, _ := os.ReadDir(filepath.Join(n.Dir, segmentsDir))
		for _, e := range entries {
			info, err := e.Info()
			if err != nil {
				continue // deleted meanwhile
			}
			total += info.Size()
			if strings.HasSuffix(e.Name(), ".seg") && !seen[e.Name()] {
				seen[e.Name()] = true
				used.written += info.Size()
			}
		}
		used.peak = max(used.peak, total)

		if sample%4 == 0 {
			if h := b.status(ctx, n).GetHistory(); h.GetJob() == 0 {
				used.atRest = max(used.atRest, int64(h.GetBytes()))
			}
		}
	}
	return used
}

// fillDisks raises the limit of the trades far too high, and publishes until the cluster stops taking messages.
func (b *bank) fillDisks() {
	b.setPolicy(admin.RetentionPolicy{Filter: trades, MaxAge: 365 * b.day})
	b.set.subtree = nil

	// Once publishing has stopped, the nodes truncate their logs, and so make room for more messages. That takes about
	// two seconds, so only a longer stop counts.
	const lastingStop = 4 * time.Second

	// With the default sizes, this would be 256 MiB/s.
	const bytesPerSecond = 2 << 20
	for range time.Tick(time.Second * tradesPerBatch * tradeBytes / bytesPerSecond) {
		last := b.publishBatch()

		var stopped time.Time
		for !b.awaitAck(last) {
			stopped = cmp.Or(stopped, time.Now())
			if time.Since(stopped) > lastingStop {
				return
			}
		}
	}
}

// followRunbook runs the commands of the runbook, while the leader restarts. They fail unless publishing resumes.
func (b *bank) followRunbook() {
	page, err := os.ReadFile("../../docs/how-to/runbooks/full-disk.md")
	b.must(err)
	commands := b.scaleLimits(doctest.Shell(string(page), "1.", "2.", "3."))

	restarted := b.leader()
	began := time.Now()
	var out string
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { out, err = b.bash(commands) })

	b.pause(time.Second)
	restarted.Stop()
	b.must(restarted.Start())
	running.Wait()
	if err != nil {
		b.t.Fatalf("the runbook: %v\n%s\n%s", err, out, b.describe())
	}
	b.t.Logf("The runbook took %v.", time.Since(began).Round(100*time.Millisecond))

	// Publishing would also resume for a moment if only the logs had shrunk.
	b.eventually("the runbook frees space", func(ctx context.Context) error {
		if h := b.status(ctx, restarted).GetHistory(); h == nil || float64(h.Bytes) > 1.5*b.history {
			return fmt.Errorf("the files are still far larger than the history of %.0f bytes: %v", b.history, h)
		}
		return nil
	})

	// The publisher that was blocked continues, and there is room for a day.
	for range b.tradesPerDay / tradesPerBatch {
		ctx, cancel := b.context()
		_, err := b.publishBatch().Wait(ctx)
		cancel()
		b.must(err)
	}
}

var (
	ageFlag   = regexp.MustCompile(`--age (\d+)d( --bytes)?`)
	bytesFlag = regexp.MustCompile(`--bytes \d+GiB`)
)

// scaleLimits makes the only changes to the runbook's commands. Days become as short as the bank's, and a limit in
// bytes becomes what the disks were sized for.
func (b *bank) scaleLimits(commands string) string {
	commands = ageFlag.ReplaceAllStringFunc(commands, func(flags string) string {
		match := ageFlag.FindStringSubmatch(flags)
		days, _ := strconv.Atoi(match[1])
		nextFlag := match[2]
		if b.set.lowersSize && nextFlag == "" {
			return fmt.Sprintf("--bytes %dKiB", days*b.tradesPerDay*tradeBytes/1024)
		}
		return fmt.Sprint("--age ", time.Duration(days)*b.day, nextFlag)
	})
	return bytesFlag.ReplaceAllString(commands, fmt.Sprintf("--bytes %.0fKiB", b.history/sizeFactor/1024))
}

// bash runs commands as an operator who confirms each question, and returns their output.
func (b *bank) bash(commands string) (string, error) {
	var addresses []string
	for _, n := range b.Nodes {
		addresses = append(addresses, n.API)
	}

	cmd := exec.CommandContext(b.t.Context(), "bash", "-exc", "exec < <(yes)\n"+commands)
	cmd.Env = append(os.Environ(), "CHORALE_ADDR="+strings.Join(addresses, ","), "PATH="+buildDir+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// describe returns what an operator would look at, for the message of a failure.
func (b *bank) describe() string {
	out, _ := b.bash("set +e; chorale status; chorale retention list; chorale explain --layout; du -sh " +
		b.Nodes[0].Dir + "/*")
	return out
}

// checkLasting checks that each node has the newest balance of every account, and all contracts.
func (b *bank) checkLasting() {
	b.awaitReady(b.Nodes...)
	for _, n := range b.Nodes {
		cl := b.dial(n)
		defer cl.Close()
		ctx, cancel := b.context()
		defer cancel()

		s, err := cl.Subscribe(ctx, client.SubscribeOptions{
			Filters: []string{balances, "bank/contracts"}, Until: client.AtTip(),
		})
		b.must(err)

		newest := map[string]string{}
		var contracts []string
		for m, err := range s.Messages(ctx) {
			b.must(err)
			if m.Topic == "bank/contracts" {
				contracts = append(contracts, string(m.Payload))
			} else {
				newest[m.Topic] = string(m.Payload)
			}
		}

		for topic, want := range b.balances {
			if newest[topic] != want {
				b.t.Fatalf("on %s, the newest message of %s is %q, want %q", n.Name, topic, newest[topic], want)
			}
		}
		if !slices.Equal(contracts, b.contracts) {
			b.t.Fatalf("%s has the contracts %v, want %v", n.Name, contracts, b.contracts)
		}
	}
	b.verifyAll()
}
