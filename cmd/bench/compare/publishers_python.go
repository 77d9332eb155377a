package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"chorale/cmd/bench/accounts"
)

// This file runs the services of the scenario publishers in Python, with publishers.py.

// pythonSystem is a secure system for which publishers.py has a client.
type pythonSystem interface {
	// pythonAccess leads to the leader.
	pythonAccess(context.Context) (pythonAccess, error)
}

// eventsTask is the input of publishers.py.
type eventsTask struct {
	pythonAccess
	First    int     `json:"first"` // the number of the first service
	Services int     `json:"services"`
	WarmUp   float64 `json:"warmUp"` // seconds
	Seconds  float64 `json:"seconds"`

	Format string `json:"format"`
	// The topics and the trades of the messages, in the order in which they repeat.
	Topics []string `json:"topics"`
	Trades []string `json:"trades"`
}

// eventsResult is the output of publishers.py. Times are in seconds.
type eventsResult struct {
	Seconds, CPU float64
	Delays       []float64
	Acknowledged []int // by service, including the warm-up
}

func (r *run) newEventsTask(a pythonAccess, trades *accounts.Stream) eventsTask {
	task := eventsTask{
		pythonAccess: a, First: services, Services: services, Format: eventFormat,
		WarmUp: r.eventsWarmUp().Seconds(), Seconds: r.busy.Seconds(),
	}
	for n := range 50_000 {
		topic := topicNames[r.script.topic(n)]
		if a.System == "nats" {
			topic = subject(topic)
		}
		_, trade := trades.Message(nil, uint64(n+1))
		task.Topics, task.Trades = append(task.Topics, topic), append(task.Trades, string(trade))
	}
	return task
}

// measureEventsInPython measures more services at full speed, and returns the acknowledged messages of each.
func (r *run) measureEventsInPython(ctx context.Context, s pythonSystem, trades *accounts.Stream) ([]int, error) {
	access, err := s.pythonAccess(ctx)
	if err != nil {
		return nil, err
	}
	cmd, err := pythonCommand(ctx, r.newEventsTask(access, trades), "publishers.py")
	if err != nil {
		return nil, err
	}
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}

	var result eventsResult
	lines := json.NewDecoder(out)
	errWarmUp := lines.Decode(&struct{}{})
	before, errBefore := measure(r)
	errResult := lines.Decode(&result)
	after, errAfter := measure(r)
	if err := errors.Join(cmd.Wait(), errWarmUp, errBefore, errResult, errAfter); err != nil {
		return nil, err
	}

	delays := newLatencies()
	for _, seconds := range result.Delays {
		delays.add(time.Duration(seconds * float64(time.Second)))
	}
	r.recordLatencies(delays)
	r.recordCosts(len(result.Delays), result.Seconds, after.cpu-before.cpu, result.CPU)
	return result.Acknowledged, nil
}
