package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"strings"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/tsv"

	"github.com/spf13/cobra"
)

// This file has the checks by which an import stores all of a file, or nothing. If it stopped in the middle, the user
// would repair the file. That changes the hash, so the first lines would be stored twice.

// importPlan is what an import knows after it has checked a file.
type importPlan struct {
	messagefile.File
	id        client.ProducerID
	most      topic.Usage // of the topic limit, if each message had a new topic
	malformed bool        // some lines are skipped
	topics    hash.Hash   // of those that --topic gives, because two templates can give the same ones

	partial    []client.ProducerID // markers that say that only a part is stored. The import sets the first one
	firstTopic string              // for marks

	// The first and the last message that the cluster would refuse. Those that an earlier run has stored don't matter.
	refusals []refusal
}

type refusal struct {
	number uint64 // of the message
	why    error
}

// prepare checks a whole file against the cluster, and sets r.before.
func (r *importRun) prepare(
	cmd *cobra.Command, c *client.Client, path string, file *io.SectionReader, o messagefile.Options,
) (plan importPlan, err error) {
	ctx := cmd.Context()
	plan.File = messagefile.Sample(file, int64(r.cap))
	surveyed := messagefile.Sample(file, 0) // its payloads are generated, so a smaller --cap continues without a repair
	if !r.sample {
		plan.File, err = messagefile.Open(file, o)
		if err != nil {
			return plan, err
		}
		surveyed = plan.File
	}
	r.unit = plan.Unit
	plan.partial = []client.ProducerID{r.markerOfPath(path)}

	status, err := admin.New(c).Status(ctx, "")
	if err != nil {
		return plan, err
	}
	allows, err := publishRules(ctx, c, status)
	if err != nil {
		return plan, err
	}
	if err := r.survey(ctx, &plan, surveyed.Entries, allows); err != nil {
		return plan, err
	}

	plan.id, err = r.producerOf(ctx, file, plan)
	if err != nil {
		return plan, err
	}
	incomplete, err := anySet(ctx, c, plan.partial...) // first, in case another run of this file is just starting
	if err != nil {
		return plan, err
	}
	r.before, err = lastNumber(ctx, c, plan.id)
	if err != nil {
		return plan, err
	}

	for _, refused := range plan.refusals {
		if refused.number > r.before {
			return plan, r.notStored(refused.why)
		}
	}
	if incomplete && r.before == 0 {
		return plan, r.notStored(errEdited)
	}
	return plan, r.checkTopicLimit(ctx, c, status, plan.most, surveyed.Entries)
}

// notStored adds what the cluster has of the file to the reason for a refusal.
func (r *importRun) notStored(why error) error {
	if r.before == 0 {
		return fmt.Errorf("%w\nNothing was imported", why)
	}
	return fmt.Errorf("%w\nAn earlier run has stored the first %s. If you change the file, remove them from it",
		why, cli.Plural(r.before, "message"))
}

// publishRules returns a function that fails if a message exceeds the payload limit or the caller's rights.
func publishRules(
	ctx context.Context, c *client.Client, status *api.GetStatusResponse,
) (func(client.Message) error, error) {
	caller, err := api.NewAdminClient(c.Conn()).GetCaller(ctx, &api.GetCallerRequest{})
	if err != nil {
		return nil, err
	}
	mayPublish := func(string) bool { return caller.GetName() == "" } // it has no name if it needs no token
	rights := slices.Concat(caller.GetRights().GetPublish(), caller.GetRights().GetAdmin())
	if caller.GetName() != "" && len(rights) > 0 {
		filters, err := topic.ParseFilters(rights...)
		if err != nil {
			return nil, err
		}
		mayPublish = filters.Match
	}

	limit := cmp.Or(int(status.GetSettings().GetPayloadLimit()), message.MaxPayloadBytes)
	return func(m client.Message) error {
		switch {
		case len(m.Payload) > limit:
			return fmt.Errorf("payload of %s: at most %s are allowed. Raise the limit with chorale settings set payload-limit",
				message.Size(len(m.Payload)), message.Size(limit))
		case !mayPublish(m.Topic) && !mayPublish(topic.Compose(m.Topic)):
			return fmt.Errorf("%w: the token %s may not publish to %s", client.ErrDenied, caller.GetName(), m.Topic)
		}
		return nil
	}, nil
}

// survey reads the file to the end, and notes in the plan what it finds.
func (r *importRun) survey(
	ctx context.Context, plan *importPlan, source messagefile.Entries, allows func(client.Message) error,
) error {
	partitions := partitionSet{}
	plan.topics = sha256.New()
	for e, err := range source {
		bad, malformed := errors.AsType[*tsv.LineError](err)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case malformed && r.skipBad:
			plan.malformed = true
			continue
		case malformed && r.sample: // it is stored up to this line
			return nil
		case malformed && plan.most.Topics == 0: // perhaps all lines are like this one
			return r.notStored(r.at(bad.Number, errors.New(bad.Reason)))
		case malformed:
			return fmt.Errorf("%w\nNothing was imported. Use --skip-bad to leave such lines out",
				r.at(bad.Number, errors.New(bad.Reason)))
		case err != nil:
			return fmt.Errorf("%w\nNothing was imported", err)
		case topic.Builtin(e.Topic):
			continue
		}

		r.bar.Add(1)
		if r.template != "" {
			fmt.Fprintln(plan.topics, e.Topic)
		}
		plan.most = plan.most.With(e.Topic, partitions.add(e.Topic))
		if plan.firstTopic == "" {
			plan.firstTopic = topic.Compose(e.Topic)
			plan.partial = append(plan.partial, r.markerOfStart(e))
		}
		if err := allows(e.Message); err != nil {
			plan.refusals = append(plan.refusals[:min(len(plan.refusals), 1)],
				refusal{uint64(plan.most.Topics), r.at(e.Number, err)})
		}
	}
	return nil
}

// producerOf derives a producer ID from the text of a file, and from the flags that change its messages.
func (p *importCmd) producerOf(
	ctx context.Context, file *io.SectionReader, plan importPlan,
) (id client.ProducerID, err error) {
	text, err := tsv.Decompress(io.NewSectionReader(file, 0, file.Size()))
	if err != nil {
		return id, err
	}
	defer text.Close()

	hash := sha256.New()
	if p.name != "" {
		fmt.Fprintf(hash, "%q", p.name)
	}
	if p.template != "" {
		fmt.Fprintf(hash, "topics %x", plan.topics.Sum(nil))
	}
	fmt.Fprint(hash, plan.Dialect())
	if p.encoding != "" {
		fmt.Fprintf(hash, "encoding %q", p.encoding)
	}
	if _, err := io.Copy(hash, cli.Interruptible(ctx, text)); err != nil {
		return id, err
	}
	return client.ProducerID(hash.Sum(nil)), nil
}

// partitionSet holds the names of partitions.
type partitionSet map[string]bool

// add adds the partition of a topic, and reports whether it is new.
func (s partitionSet) add(name string) bool {
	partition := topic.Partition(name)
	if s[partition] {
		return false
	}
	s[strings.Clone(partition)] = true // the name may be a part of a long line
	return true
}

// topicUsage returns how much of its topic limit a cluster uses.
func topicUsage(s *api.GetStatusResponse) topic.Usage {
	return topic.Usage{Topics: int64(s.GetTopics()), NameBytes: int64(s.GetTopicNameBytes())}
}

// checkTopicLimit fails if the messages that aren't stored yet would exceed the topic limit. It reads the file once
// more, but only if it is large enough for that.
func (r *importRun) checkTopicLimit(
	ctx context.Context, c *client.Client, status *api.GetStatusResponse, most topic.Usage, source messagefile.Entries,
) error {
	limit := int64(status.GetSettings().GetTopicLimit())
	used := topicUsage(status)
	atWorst := topic.Usage{Topics: used.Topics + most.Topics, NameBytes: used.NameBytes + most.NameBytes}
	if limit == 0 || atWorst.Counted() <= limit {
		return nil
	}

	known, partitions := map[string]bool{}, partitionSet{}
	for t, err := range c.Topics(ctx) {
		if err != nil {
			return err
		}
		known[t.Name] = true
		partitions.add(t.Name)
	}

	number := uint64(0)
	for e, err := range source {
		switch malformed := errors.As(err, new(*tsv.LineError)); {
		case malformed && !r.skipBad:
			return nil // a sample ends here
		case malformed || topic.Builtin(e.Topic):
			continue
		case err != nil || ctx.Err() != nil:
			return cmp.Or(err, ctx.Err())
		}

		number++
		if number <= r.before {
			known[strings.Clone(e.Topic)] = true // the listing lacks topics that the caller may not read
			continue
		}
		if err := r.respell(ctx, &e); err != nil {
			return err
		}
		if known[e.Topic] {
			continue
		}

		known[strings.Clone(e.Topic)] = true
		used = used.With(e.Topic, partitions.add(e.Topic))
		if used.Counted() > limit {
			return r.notStored(r.at(e.Number, client.ErrTooManyTopics))
		}
	}
	return nil
}
