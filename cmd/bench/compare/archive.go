package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// This file has what the scenarios crowd, large and services share: single servers that store a long history. Each gets
// its history once, for all rounds.

// generator returns the message that has a seq. It appends the payload to buf.
type generator func(buf []byte, seq uint64) (topic string, payload []byte)

// receiver checks a reader's next message, which is valid only during the call. An error ends the read.
type receiver func(seq uint64, topic string, payload []byte) error

func discard(uint64, string, []byte) error { return nil }

// subtree is one of several, to which the messages go in turn. For example, number 1 of 4 has the seqs 2, 6, 10, ...
type subtree struct {
	filter     string
	number, of int
}

// seq returns the seq of the subtree's message number n, counted from 0.
func (s subtree) seq(n uint64) uint64 { return n*uint64(s.of) + uint64(s.number) + 1 }

// countUpTo returns how many of the messages up to a seq are in the subtree.
func (s subtree) countUpTo(seq uint64) uint64 { return (seq + uint64(s.of-1-s.number)) / uint64(s.of) }

// span is the messages with the seqs (after, last].
type span struct{ after, last uint64 }

func (s span) count() uint64 { return s.last - s.after }

// part returns number i of n equal parts, counted from 0.
func (s span) part(i, n int) span {
	border := func(i int) uint64 { return s.after + s.count()*uint64(i)/uint64(n) }
	return span{border(i), border(i + 1)}
}

// history is what an archive stores.
type history struct {
	message generator
	span
	// subtrees are what the clients will read, unless they read accounts. Only the peers use them: they store each one
	// apart, and nothing else.
	subtrees []subtree
}

// publishAll publishes the messages of a span, and closes the publisher.
func publishAll(p publisher, message generator, s span) (err error) {
	var topic string
	var payload []byte
	for seq := s.after + 1; seq <= s.last && err == nil; seq++ {
		topic, payload = message(payload[:0], seq)
		err = p.Publish(topic, payload, nil)
	}
	return errors.Join(err, p.Close())
}

// archive is one server that stores a history.
type archive interface {
	// Start starts the server on a directory that is empty, or that Load has filled.
	Start(ctx context.Context, dir string) error
	Load(ctx context.Context, h history) error
	// Client prepares a client, and opens its connection. A connecting client does that only when it reads, so that the
	// measured time includes it. Client returns errors.ErrUnsupported if the benchmark has no such client for the server.
	Client(ctx context.Context, connecting bool) (reader, error)
	// Publisher returns a function that adds a message to a history of accounts. It has its own connection, until Stop.
	Publisher(ctx context.Context) (publish func(topic string, payload []byte) error, err error)
	// PID returns the ID of the server's main process.
	PID() int
	Stop()
}

// reader passes on the stored messages that a query wants. Call it only once, unless its client is a connecting one.
type reader func(ctx context.Context, q query, receive receiver) error

// query asks for some accounts, or for one of the history's subtrees.
type query struct {
	filters []string
	topics  []string // of the accounts

	subtree subtree
	after   uint64 // a seq; 0 reads the subtree from its beginning
}

func (s subtree) after(seq uint64) query {
	return query{filters: []string{s.filter}, subtree: s, after: seq}
}

// archives has the servers of one scenario.
type archives struct {
	dir     string // gets a directory for each server
	history history
	servers map[string]archive // by system

	loaded map[string]error // by system; a load that has failed isn't repeated
}

// loadOnce calls load with a new directory, unless it has done so for the system before. It returns the directory.
func (a *archives) loadOnce(name string, load func(server archive, dir string) error) (dir string, err error) {
	if a.loaded == nil {
		a.loaded = map[string]error{}
	}

	dir = filepath.Join(a.dir, name)
	err, tried := a.loaded[name]
	if !tried {
		err = os.MkdirAll(dir, 0o755)
		if err == nil {
			err = load(a.servers[name], dir)
		}
		a.loaded[name] = err
		syscall.Sync() // otherwise, the kernel would finish these writes during a measurement
	}

	if err != nil {
		return "", fmt.Errorf("load the history: %w", err)
	}
	return dir, nil
}

// running returns the server of a system. The first call starts and fills it, and it keeps running between the rounds.
func (a *archives) running(ctx context.Context, name string) (archive, error) {
	_, err := a.loadOnce(name, func(server archive, dir string) error {
		if err := server.Start(ctx, dir); err != nil {
			return err
		}
		return server.Load(ctx, a.history)
	})
	return a.servers[name], err
}

func (a *archives) stop() {
	for _, server := range a.servers {
		server.Stop()
	}
}
