package main

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/cmd/bench/accounts"
	"chorale/jepsen/procs/kafkabroker"
)

// A reader must find exactly the topics of its filter, in the one partition that it reads.
func TestKafkaReaderFindsItsTopics(t *testing.T) {
	trees, rare := randomScript().selections(100_000)
	for name, setup := range kafkaSetups {
		for _, want := range append(trees, rare) {
			partition, prefix := setup.partitionOf(want.filter), keyPrefix(want.filter)
			for i, topic := range topicNames {
				found := setup.partitionOf(topic) == partition && strings.HasPrefix(topic, string(prefix))
				if found != (want.first <= i && i < want.end) {
					t.Fatalf("%s: the reader of %s finds %s: %t", name, want.filter, topic, found)
				}
			}
		}
	}
}

func TestEachSubtreeHasItsOwnPartition(t *testing.T) {
	setup := kafkaSetups["kafka-subtrees"]
	used := map[int32]bool{setup.partitionOf(liveSubtree + "/07"): true}
	for i := range subtrees {
		used[setup.partitionOf(subtreeFilter(i))] = true
	}
	if len(used) != subtrees+1 {
		t.Errorf("%d partitions are used, want %d", len(used), subtrees+1)
	}
}

func TestKafkaCrowdFindsItsAccounts(t *testing.T) {
	const messages, account = 5000, 1 // its name is a prefix of other accounts' names
	stream := accounts.NewStream(20)
	check := stream.Between(0, messages).Check(account)

	for seq := range uint64(messages) {
		topic, payload := stream.Message(nil, seq+1)
		inPartition := partitionOfAccount(topic) == partitionOfAccount(check.Filter())
		if inPartition && bytes.HasPrefix([]byte(topic), keyPrefix(check.Filter())) {
			if err := check.Next(seqOf(payload), topic, payload); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := check.End(); err != nil {
		t.Error(err)
	}
}

func TestSyncedKafkaGivesChoralesPromise(t *testing.T) {
	for controller := range nodes {
		topic := kafkaSetups["kafka-fsync"].topicRequest("test", nodes, controller)
		settings := map[string]string{}
		for _, c := range topic.Configs {
			settings[c.Name] = *c.Value
		}
		if settings["min.insync.replicas"] != "2" || settings["flush.messages"] != "1" {
			t.Errorf("got the settings %v", settings)
		}

		replicas := topic.ReplicaAssignment[0].Replicas
		onAllBrokers := slices.Equal(slices.Sorted(slices.Values(replicas)), []int32{0, 1, 2})
		if len(topic.ReplicaAssignment) != 1 || !onAllBrokers || int(replicas[0]) == controller {
			t.Errorf("with the controller %d, got the partitions %v", controller, topic.ReplicaAssignment)
		}
	}
}

func TestPartsMeasureAllSetupsOfKafka(t *testing.T) {
	var measured []string
	for _, p := range parts {
		c, err := parseComparison(strings.Fields(p.args))
		if err != nil {
			t.Fatal(err)
		}
		measured = append(measured, c.systems...)
	}

	for name := range kafkaSetups {
		if !slices.Contains(measured, name) {
			t.Errorf("no part has %s", name)
		}
	}
	if version := kafkabroker.Version(); !regexp.MustCompile(`^\d+\.\d+\.\d+$`).MatchString(version) {
		t.Errorf("got the version %q", version)
	}
}
