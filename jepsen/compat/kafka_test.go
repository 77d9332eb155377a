package compat

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// startKafka is the command "kafka COUNT". It starts a fake broker, and puts its address into $KAFKA. The topic
// "orders" has the first COUNT records of a fixed series, in two partitions. So a broker continues an earlier one.
func startKafka(ts *testscript.TestScript, _ bool, args []string) {
	count, err := strconv.Atoi(args[0])
	ts.Check(err)

	// Newer versions of Kafka give each topic a random ID, with which an import would refuse its checkpoint.
	broker, err := kfake.NewCluster(
		kfake.NumBrokers(1), kfake.SeedTopics(2, "orders"), kfake.MaxVersions(kversion.V2_7_0()))
	ts.Check(err)
	ts.Defer(broker.Close)
	ts.Setenv("KAFKA", broker.ListenAddrs()[0])

	producer, err := kgo.NewClient(
		kgo.SeedBrokers(broker.ListenAddrs()...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	ts.Check(err)
	defer producer.Close()

	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for i := range count {
		ts.Check(producer.ProduceSync(ctx, &kgo.Record{
			Topic:     "orders",
			Partition: int32(i % 2),
			Timestamp: time.Unix(int64(i+1), 0),
			Key:       fmt.Append(nil, i%2),
			Value:     fmt.Append(nil, "record ", i),
		}).FirstErr())
	}
}
