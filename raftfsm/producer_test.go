package raftfsm

import (
	"testing"

	"chorale/internal/message"
)

// TestHashIgnoresPublisher checks that a retry has the same hash, whether or not the cluster has added its publisher.
func TestHashIgnoresPublisher(t *testing.T) {
	hash := func(payload string, headers ...message.Header) uint64 {
		return hashBody(message.NewRecord(message.Draft{Headers: headers, Payload: []byte(payload)}, 0, 1, 0, 1))
	}
	publisher := message.Header{Key: message.PublisherHeader, Value: []byte("root")}
	other := message.Header{Key: "k", Value: []byte("v")}

	if hash("a", publisher) != hash("a") || hash("a", other, publisher) != hash("a", other) {
		t.Error("the publisher changes the hash")
	}
	if hash("a", publisher) == hash("b", publisher) || hash("a", publisher) == hash("a", other, publisher) {
		t.Error("different messages have the same hash")
	}
}
