package kafka

import (
	"context"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// These tests check that a key ends as it does in Kafka, or that the import says why it may not.

func keyed(key string, partition int32, ms int64) *kgo.Record {
	record := at(partition, ms)[0]
	record.Key = []byte(key)
	return record
}

// newCompactedRig returns a rig whose topic has a value for k. The record before it outlasts compaction, because the
// fake broker would otherwise move the start of the log, which Kafka doesn't.
func newCompactedRig(t *testing.T) *rig {
	r := newRig(t, 1)
	r.produce(keyed("first", 0, 0))
	r.produce(keyed("k", 0, 1))
	return r
}

// compact sets the topic's delete.retention.ms, and compacts it. A further record ends the active segment.
func (r *rig) compact(retention time.Duration) {
	r.Helper()
	must.Get(kadm.NewClient(r.kafka).AlterTopicConfigs(r.Context(), []kadm.AlterConfig{
		{Name: "cleanup.policy", Value: new("compact")},
		{Name: "retention.ms", Value: new("-1")},
		{Name: "delete.retention.ms", Value: new(fmt.Sprint(retention.Milliseconds()))},
	}, "t"))
	r.produce(keyed("last", 0, 99))
	r.brokers.Compact()
}

// deleteKey writes a tombstone for k, and lets Kafka remove it. The other records share its batch.
func (r *rig) deleteKey(others ...*kgo.Record) {
	r.produce(append(others, &kgo.Record{Key: []byte("k"), Timestamp: time.UnixMilli(50)})...)
	r.compact(0)
}

const lostTombstones = "may have removed tombstones: "

func TestTombstoneExpiresBetweenRuns(t *testing.T) {
	for name, others := range map[string][]*kgo.Record{"whole batch": nil, "end of a batch": {keyed("x", 0, 2)}} {
		t.Run(name, func(t *testing.T) {
			r := newCompactedRig(t)
			r.imports("^2 stored: <nil>")
			r.deleteKey(others...)

			for range 2 {
				r.imports("^0 stored: .*" + lostTombstones + "the import is .* behind.*--allow-gaps")
			}
			r.options.AllowGaps = true
			r.imports("^warning: .*" + lostTombstones + ".* stored: <nil>")

			r.options.AllowGaps, r.options.Checkpoints = false, "over"
			r.imports("^. stored: <nil>")
		})
	}
}

func TestTombstoneExpiresDuringARun(t *testing.T) {
	r := newCompactedRig(t)
	r.produce(&kgo.Record{Key: []byte("k"), Timestamp: time.UnixMilli(2)})
	r.produce(keyed("x", 0, 3))

	reader := r.readerOf(100) // each fetch gets one batch
	err := reader.merge(t.Context(), func(_ *partition, taken *record) error {
		if string(taken.key) == "k" {
			r.compact(0)
		}
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), lostTombstones) {
		t.Errorf("got %v", err)
	}
}

func TestCompactionAndTheTimeInTheCheckpoint(t *testing.T) {
	r := newCompactedRig(t)
	resume := func(field, want string) {
		t.Helper()
		r.options.Checkpoints += "x"
		payload := `{"template":"k/{key}","partitions":{"0":{"next":2}}` + field + "}"
		must.Get(r.target.Append(t.Context(), r.options.Checkpoints+"/t", 0, client.Message{Payload: []byte(payload)}))
		r.imports(want)
	}
	ago := func(d time.Duration) string {
		return fmt.Sprintf(`,"caught_up":%q`, time.Now().Add(-d).Format(time.RFC3339))
	}

	// Transactions leave no offset unexplained, so the length of the pause doesn't matter.
	r.begin("a", at(0, 2)...)(kgo.TryAbort)
	r.begin("b", at(0, 3)...)(kgo.TryCommit)
	resume("", "^1 stored: <nil>")

	// That run has stored its time.
	r.produce(at(0, 4, 5)...)
	r.compact(24 * time.Hour)
	r.imports("^2 stored: <nil>")

	resume(ago(23*time.Hour), "^2 stored: <nil>")
	resume(ago(25*time.Hour), "^0 stored: .*"+lostTombstones+"the import is 25h")
	resume("", "^0 stored: .*"+lostTombstones+"the checkpoint of an older version")

	r.brokers.ControlKey(kmsg.DescribeConfigs.Int16(), func(request kmsg.Request) (kmsg.Response, error, bool) {
		response := request.ResponseKind().(*kmsg.DescribeConfigsResponse)
		response.Resources = []kmsg.DescribeConfigsResponseResource{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}
		return response, nil, true
	})
	resume(ago(0), "^0 stored: .*the right DescribeConfigs")
}

func TestUnknownNewestValue(t *testing.T) {
	r := newRig(t, 2)
	r.produce(
		keyed("tie", 0, 1), keyed("x", 0, 9), keyed("late", 0, 2), keyed("healed", 0, 3), keyed("x", 0, 4),
		keyed("tie", 1, 1), keyed("late", 1, 5), keyed("healed", 1, 6), keyed("healed", 1, 10),
	)
	const doubt = `the import can't know the newest value of 2 of the keys of t, such as those in \[k/tie, k/late\]`
	r.imports("^9 stored: " + doubt + ".*--allow-gaps")
	r.imports("^0 stored: " + doubt)

	// An import that follows warns, and leaves the error to the last run.
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	o := r.options
	o.Follow, o.Notify = true, func(text string) {
		if strings.HasPrefix(text, "warning: the import can't know") {
			stop()
		}
	}
	must.Fail(t, r.newImport(o).Run(ctx), context.Canceled)
	r.imports("^0 stored: " + doubt)

	r.options.AllowGaps = true
	r.imports("^warning: " + doubt + ".*0 stored: <nil>")
	r.options.AllowGaps = false
	r.imports("^0 stored: <nil>")

	for i, template := range []Template{"all", "k/{partition}/{key}"} {
		r.options.Template, r.options.Checkpoints = template, fmt.Sprint("again", i)
		r.imports("^9 stored: <nil>")
	}
}

func TestRemembersRecentKeys(t *testing.T) {
	s := &source{}
	order := keyOrder{seed: maphash.MakeSeed()}
	for i := range 2*rememberedKeys + 1 {
		order.note(&partition{source: s}, &record{}, fmt.Sprint(i))
	}

	for _, i := range []int{rememberedKeys, 0} {
		order.note(&partition{source: s, number: 1}, &record{}, fmt.Sprint(i))
	}
	if !slices.Equal(s.doubts.Examples, []string{fmt.Sprint(rememberedKeys)}) {
		t.Errorf("got %v", s.doubts)
	}
}
