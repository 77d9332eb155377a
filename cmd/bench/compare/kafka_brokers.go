package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chorale/jepsen/procs/kafkabroker"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

// This file runs Kafka's brokers, and creates and deletes their topics. Each broker is also a controller (KRaft), so
// Kafka has as many processes as Chorale.

var brokerSettings = []string{
	// The kernel chooses the size of the sockets' buffers, and a follower may fetch several full batches at once.
	"socket.send.buffer.bytes=-1", "socket.receive.buffer.bytes=-1", "replica.socket.receive.buffer.bytes=-1",
	"replica.fetch.max.bytes=8388608",
	// A new topic is replicated soon, and a deleted one frees its space soon.
	"replica.fetch.backoff.ms=50", "log.segment.delete.delay.ms=100", "log.initial.task.delay.ms=0",
}

// kafkaCluster is a set of brokers. Unlike the other servers, they keep running between measurements, because a JVM is
// slow until it has compiled the code. Each measurement gets a new topic instead.
type kafkaCluster struct {
	size   int
	dir    string
	warmUp time.Duration // for each broker
	secure bool          // clients need TLS and a password

	brokers []*kafkabroker.Broker // nil until the first start
	login   []kgo.Opt             // what a client of a secure cluster needs
	control *kgo.Client
	isWarm  bool
	topics  int // how many were created
}

// start starts the brokers that aren't running, and waits until all have joined.
func (c *kafkaCluster) start(ctx context.Context) (err error) {
	if c.brokers == nil {
		if err := c.create(); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	var starting errgroup.Group
	for _, b := range c.brokers {
		if !b.Running() {
			c.isWarm = false
			b.Flags = kafkabroker.Production
			starting.Go(func() error { return b.Start(ctx) })
		}
	}
	if err := starting.Wait(); err != nil {
		return err
	}

	return await(ctx, func(ctx context.Context) error {
		joined, err := kadm.NewClient(c.control).ListBrokers(ctx)
		if err == nil && len(joined) < c.size {
			err = fmt.Errorf("only %d of %d brokers have joined", len(joined), c.size)
		}
		return err
	})
}

func (c *kafkaCluster) create() (err error) {
	if err := os.MkdirAll(c.dir, 0o755); err != nil {
		return err
	}
	var tlsSettings []string
	if c.secure {
		tlsSettings, c.login, err = secureKafka(c.dir)
		if err != nil {
			return err
		}
	}

	brokers, err := kafkabroker.NewCluster(c.dir, c.size, slices.Concat(brokerSettings, tlsSettings)...)
	if err != nil {
		return fmt.Errorf("prepare Kafka, which needs Java 25 and Maven: %w", err)
	}

	c.brokers = brokers
	c.control, err = c.connect()
	return err
}

// warm sends many small requests to each new broker, so that its JVM compiles the code for producers, followers and
// readers.
func (c *kafkaCluster) warm(ctx context.Context) error {
	if c.isWarm {
		return nil
	}
	duration := time.Duration(c.size) * c.warmUp
	log.Printf("  warming up Kafka for %s", duration)

	// Half of the time is with fsync and lz4, because the JVM would otherwise compile them during a measurement.
	for _, other := range []bool{false, true} {
		k := &kafka{cluster: c, kafkaSetup: kafkaSetup{partitions: c.size, fsync: other}, compress: other}
		if err := k.exercise(ctx, duration/2); err != nil {
			return fmt.Errorf("warm up: %w", err)
		}
	}
	c.isWarm = true
	return nil
}

// connect returns a client that retries soon. By default, it would wait for seconds before it asks for a new leader.
func (c *kafkaCluster) connect(options ...kgo.Opt) (*kgo.Client, error) {
	var addresses []string
	for _, b := range c.brokers {
		addresses = append(addresses, b.Address)
	}
	return kgo.NewClient(append(slices.Concat(options, c.login),
		kgo.SeedBrokers(addresses...),
		kgo.DisableClientMetrics(),
		kgo.MetadataMinAge(50*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }),
		kgo.ConnIdleTimeout(10*time.Minute),
	)...)
}

// stop kills the brokers. Their files stay.
func (c *kafkaCluster) stop() {
	for _, b := range c.brokers {
		b.Kill()
	}
}

func (c *kafkaCluster) PIDs() (out []int) {
	for _, b := range c.brokers {
		if b.Running() {
			out = append(out, b.PID())
		}
	}
	return out
}

// kafkaTopic identifies a topic.
type kafkaTopic struct {
	name string
	id   [16]byte
}

// createTopic returns a topic that has a replica on each broker, and whose leaders are ready.
func (c *kafkaCluster) createTopic(ctx context.Context, s kafkaSetup) (kafkaTopic, error) {
	controller, err := c.activeController(ctx)
	if err != nil {
		return kafkaTopic{}, err
	}

	c.topics++
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = append(request.Topics, s.topicRequest(fmt.Sprint("compare", c.topics), c.size, controller))
	response, err := request.RequestWith(ctx, c.control)
	if err == nil {
		err = kerr.ErrorForCode(response.Topics[0].ErrorCode)
	}
	if err != nil {
		return kafkaTopic{}, fmt.Errorf("create a topic: %w", err)
	}

	topic := kafkaTopic{response.Topics[0].Topic, response.Topics[0].TopicID}
	err = await(ctx, func(ctx context.Context) error {
		ends, err := kadm.NewClient(c.control).ListEndOffsets(ctx, topic.name)
		if len(ends[topic.name]) < s.partitions {
			err = errors.Join(err, errors.New("some partitions of the new topic have no leader"))
		}
		return errors.Join(err, ends.Error())
	})
	time.Sleep(600 * time.Millisecond) // followers ask for new partitions after their last fetch, which waits 500 ms
	return topic, err
}

// topicRequest spreads the leaders over the brokers. The leader of the first partition isn't the active controller, so
// that its failure is handled as fast as in a cluster with separate controllers.
func (s kafkaSetup) topicRequest(name string, brokers, controller int) kmsg.CreateTopicsRequestTopic {
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
	for p := range s.partitions {
		a := kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(p)}
		for i := range brokers {
			a.Replicas = append(a.Replicas, int32((controller+1+p+i)%brokers))
		}
		t.ReplicaAssignment = append(t.ReplicaAssignment, a)
	}

	set := func(name string, value int) {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: new(fmt.Sprint(value))})
	}
	set("min.insync.replicas", brokers/2+1)
	set("max.message.bytes", 2*largeBatch)
	if s.fsync {
		set("flush.messages", 1)
	}
	return t
}

func (c *kafkaCluster) activeController(ctx context.Context) (id int, err error) {
	request := kmsg.NewPtrDescribeQuorumRequest()
	request.Topics = []kmsg.DescribeQuorumRequestTopic{
		{Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
	}

	err = await(ctx, func(ctx context.Context) error {
		response, err := request.RequestWith(ctx, c.control)
		if err != nil {
			return err
		}
		if len(response.Topics) == 0 {
			return fmt.Errorf("find the active controller: %w", kerr.ErrorForCode(response.ErrorCode))
		}
		quorum := response.Topics[0].Partitions[0]
		id = int(quorum.LeaderID)
		return kerr.ErrorForCode(quorum.ErrorCode)
	})
	return id, err
}

// deleteTopic waits until the brokers have deleted the topic's files, unless a broker has been killed.
func (c *kafkaCluster) deleteTopic(topic kafkaTopic) error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if _, err := kadm.NewClient(c.control).DeleteTopic(ctx, topic.name); err != nil || len(c.PIDs()) < c.size {
		return err
	}

	return await(ctx, func(context.Context) error {
		left, err := filepath.Glob(filepath.Join(c.dir, "*", topic.name+"-*"))
		if len(left) > 0 {
			return fmt.Errorf("%s is still there", left[0])
		}
		return err
	})
}
