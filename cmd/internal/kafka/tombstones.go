package kafka

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// checkTombstones returns an error if the records that compaction has removed from a fetch may include a tombstone.
// The key's earlier value would then stay its last one in the cluster.
//
// Each tombstone that the import still needs was written, or first compacted, after source.caughtUp. Kafka keeps it
// for delete.retention.ms from then on. So until that time, only records with a successor can be missing.
func (r *reader) checkTombstones(ctx context.Context, p *partition) error {
	s := p.source
	behind := time.Since(s.caughtUp)
	retention, err := tombstoneRetention(ctx, r.kafka, s.name)

	var why string
	switch {
	case s.caughtUp.IsZero():
		why = "the checkpoint of an older version doesn't say how long the import has paused"
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		why = "the import can't read delete.retention.ms until its Kafka user gets the right DescribeConfigs"
	case err != nil:
		return unavailable{fmt.Errorf("delete.retention.ms: %w", err)}
	case behind.Milliseconds() >= retention:
		why = fmt.Sprintf("the import is %v behind, and delete.retention.ms is %d", behind.Round(time.Second), retention)
	default:
		return nil
	}

	gap := fmt.Sprintf("Kafka has compacted records before they were imported, and may have removed tombstones: %s. "+
		"So keys that were deleted in %s may keep their values", why, s.name)
	if !r.allowGaps {
		return fmt.Errorf("%s. To start over, delete the imported topics and %s. To accept it, add --allow-gaps",
			gap, s.checkpointTopic)
	}
	if !s.warnedOfTombstones.Swap(true) {
		r.notify("warning: " + gap)
	}
	return nil
}

// tombstoneRetention returns a topic's delete.retention.ms. Package kadm would download all of its settings.
func tombstoneRetention(ctx context.Context, kafka *kgo.Client, topic string) (ms int64, err error) {
	const name = "delete.retention.ms"

	request := kmsg.NewPtrDescribeConfigsRequest()
	request.Resources = []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: []string{name}},
	}
	response, err := request.RequestWith(ctx, kafka)
	if err != nil {
		return 0, err
	}

	for _, resource := range response.Resources {
		for _, config := range resource.Configs {
			if config.Name == name && config.Value != nil {
				return strconv.ParseInt(*config.Value, 10, 64)
			}
		}
		err = kerr.ErrorForCode(resource.ErrorCode)
	}
	return 0, err // a broker that doesn't know the setting promises nothing
}
