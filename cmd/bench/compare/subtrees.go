package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// This file has what the scenarios large and services share: servers that store a history for readers of large
// subtrees. They keep running between the rounds, and their files are in the page cache.

// generator returns the message that has a seq. It appends the payload to buf.
type generator func(buf []byte, seq uint64) (topic string, payload []byte)

// receiver checks a reader's next message, which is valid only during the call. An error ends the read.
type receiver func(seq uint64, topic string, payload []byte) error

// subtree is one of several, to which the messages go in turn. For example, number 1 of 4 has the seqs 2, 6, 10, ...
type subtree struct {
	filter     string
	number, of int
}

// seq returns the seq of the subtree's message number n, counted from 0.
func (s subtree) seq(n uint64) uint64 { return n*uint64(s.of) + uint64(s.number) + 1 }

// dividedHistory has the seqs from 1 to last.
type dividedHistory struct {
	message generator
	last    uint64
	// subtrees are what the clients will read. Only the peers use them: they store each one apart, and nothing else.
	subtrees []subtree
}

// count returns how many messages a subtree has.
func (h dividedHistory) count(s subtree) uint64 {
	return (h.last + uint64(s.of-1-s.number)) / uint64(s.of)
}

// subtreeServer is one server that stores a dividedHistory.
type subtreeServer interface {
	// Fill starts the server in an empty directory, and stores the history.
	Fill(ctx context.Context, dir string, h dividedHistory) error
	// Reader returns a function that each of the clients calls once. The measured time begins afterwards.
	Reader(ctx context.Context, clients int) (subtreeReader, error)
	// PID returns the ID of the server's main process.
	PID() int
	Stop()
}

// subtreeReader passes on the messages of a subtree that follow a seq. Each call has its own connection, and closes it.
type subtreeReader func(ctx context.Context, s subtree, after uint64, receive receiver) error

// subtreeServers has the servers of one scenario.
type subtreeServers struct {
	dir     string // gets a directory for each server
	history dividedHistory
	servers map[string]subtreeServer // by system

	filled map[string]error // by system; a load that has failed isn't repeated
}

// get returns the server of a system. The first call starts and fills it.
func (s *subtreeServers) get(ctx context.Context, name string) (subtreeServer, error) {
	if s.filled == nil {
		s.filled = map[string]error{}
	}
	if _, tried := s.filled[name]; !tried {
		s.filled[name] = s.fill(ctx, name)
	}

	if err := s.filled[name]; err != nil {
		return nil, fmt.Errorf("load the history: %w", err)
	}
	return s.servers[name], nil
}

func (s *subtreeServers) fill(ctx context.Context, name string) error {
	dir := filepath.Join(s.dir, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	defer syscall.Sync() // otherwise, the kernel would finish these writes during a measurement
	return s.servers[name].Fill(ctx, dir, s.history)
}

func (s *subtreeServers) stop() {
	for _, server := range s.servers {
		server.Stop()
	}
}
