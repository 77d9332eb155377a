package machine

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/client"
	"chorale/internal/topic"
)

const (
	defaultSnapshotEvery   = 5 * time.Minute
	defaultSnapshotInputs  = 1_000_000
	defaultSnapshotRefresh = time.Hour
	defaultMaxOutputBytes  = 64 << 20
	maxVersionBytes        = 100
)

// Options describe a service. Only Name and Filters are required. All instances of a version must have the same Name,
// Filters and AfterSeq.
type Options struct {
	// Name names the service and its consumer group. It has the form of a topic, such as shop/billing.
	Name string
	// Filters select the inputs. They may match the service's outputs, which then come back as inputs.
	Filters []string
	// AfterSeq is where the history of the service begins. With the default of 0, a new service handles all existing
	// messages, and publishes their outputs. Set it to skip those messages.
	AfterSeq uint64
	// AcceptReplaced says that the state depends only on the last values of inputs that have a policy with KeepLast. The
	// cluster keeps replaced values for a service until its newest snapshot is older than the hold-deadline. With this
	// option, an instance goes on even after that. Otherwise it needs a snapshot from a running instance, or "chorale
	// groups skip". Replay needs the option to pass replaced values.
	AcceptReplaced bool

	// Version names the meaning and the format of the state, in at most 100 bytes. An instance ignores the snapshots of
	// other versions, and replays what is left of the history if it finds none of its own. Outputs that another version
	// has published are not published again.
	Version string
	// Compatible lists other versions whose snapshots Load can read. Such a snapshot is used even if it was computed with
	// other Filters or another AfterSeq. Use it to keep what the state has learned from messages that have expired.
	Compatible []string

	// SnapshotEvery is the time between two snapshots if the state has had events. 0 means 5 minutes.
	SnapshotEvery time.Duration
	// SnapshotInputs starts a snapshot earlier, after this many events. 0 means 1,000,000. Whatever the options say,
	// Save takes at most a fifth of the time.
	SnapshotInputs int
	// SnapshotRefresh is the time between two snapshots of an idle service. 0 means 1 hour. The service stores them
	// more often if a retention policy would otherwise delete what a restart needs.
	SnapshotRefresh time.Duration
	// MaxOutputBytes limits the memory for outputs that aren't known to be committed. At the limit, an instance stops
	// applying messages until the active instance has committed some. 0 means 64 MiB.
	MaxOutputBytes int

	// Member and Timeout are those of client.GroupOptions.
	Member  string
	Timeout time.Duration
	// Logger is told of recoveries, takeovers and snapshots. A snapshot that fails is logged as an error, and tried again
	// later. The default is slog.Default().
	Logger *slog.Logger
	// OnChange is called after Status.Live, Status.Claim, Status.SnapshotSeq or Status.Problem has changed. The calls
	// come from one goroutine. Several quick changes may result in one call.
	OnChange func(Status)
}

// config has valid options with their defaults, and what follows from them.
type config struct {
	Options
	client                 *client.Client
	ticks, marks, catalogs string   // topics
	filters                []string // of the group: Filters and those three topics
	inputs                 string   // a checksum of filters and AfterSeq
}

func newConfig(c *client.Client, o Options) (*config, error) {
	cfg := &config{
		Options: o, client: c,
		ticks: topic.OfService(o.Name, "ticks"), marks: topic.OfService(o.Name, "marks"),
		catalogs: topic.OfService(o.Name, "snapshots"),
	}
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("%w: service %q: %w", client.ErrInvalid, o.Name, err)
	}
	all, err := topic.ParseFilters(append(slices.Clone(o.Filters), cfg.ticks, cfg.marks, cfg.catalogs)...)
	if err != nil {
		return nil, fmt.Errorf("%w: service %q: %w", client.ErrInvalid, o.Name, err)
	}
	cfg.filters = all.Canonical()
	cfg.Filters = slices.DeleteFunc(slices.Clone(cfg.filters), cfg.owns)
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %q", o.AfterSeq, cfg.filters))
	cfg.inputs = fmt.Sprintf("%x", sum[:8])
	cfg.Compatible = slices.Clone(o.Compatible)
	cfg.SnapshotEvery = cmp.Or(o.SnapshotEvery, defaultSnapshotEvery)
	cfg.SnapshotInputs = cmp.Or(o.SnapshotInputs, defaultSnapshotInputs)
	cfg.SnapshotRefresh = cmp.Or(o.SnapshotRefresh, defaultSnapshotRefresh)
	cfg.MaxOutputBytes = cmp.Or(o.MaxOutputBytes, defaultMaxOutputBytes)
	cfg.Logger = cmp.Or(o.Logger, slog.Default()).With("service", o.Name)
	return cfg, nil
}

func (c *config) check() error {
	if err := cmp.Or(topic.Validate(c.Name), topic.Validate(c.catalogs)); err != nil {
		return fmt.Errorf("the name: %w", err)
	}
	filters, err := topic.ParseFilters(c.Filters...)
	if err != nil {
		return err
	}
	if own := c.chunks(0); filters.Match(own) {
		return fmt.Errorf("the filters match its own topic %s: use narrower filters", own)
	}
	switch {
	case topic.Reserved(c.Name):
		return fmt.Errorf("the name must not begin with an underscore")
	case len(c.Version) > maxVersionBytes || !utf8.ValidString(c.Version):
		return fmt.Errorf("version %q: want at most %d bytes of UTF-8", c.Version, maxVersionBytes)
	case slices.Contains(c.Compatible, c.Version):
		return fmt.Errorf("its own version %q is listed in Compatible: list only other versions", c.Version)
	case c.SnapshotEvery < 0, c.SnapshotInputs < 0, c.SnapshotRefresh < 0, c.MaxOutputBytes < 0:
		return fmt.Errorf("SnapshotEvery, SnapshotInputs, SnapshotRefresh and MaxOutputBytes must not be negative")
	}
	return nil
}

// owns reports whether a topic of the group is no input.
func (c *config) owns(name string) bool {
	return name == c.ticks || name == c.marks || name == c.catalogs
}

// chunks returns the topic of a shelf.
func (c *config) chunks(shelf int) string { return topic.OfService(c.Name, api.ShelfPart(shelf)) }

func (c *config) group() client.GroupOptions {
	return client.GroupOptions{
		Name: c.Name, Filters: c.filters, From: client.AfterSeq(c.AfterSeq), Slots: 1,
		Kind: client.GroupOfService, Member: c.Member, Timeout: c.Timeout,
	}
}
