package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	drill "chorale/cmd/bench/crowd"
	"chorale/internal/wait"

	"golang.org/x/sync/errgroup"
)

// This file has the scenario services, in which many clients recover large parts of one history at once, each at the
// speed of an application. The clients are those of `chorale bench crowd --shape services`. The server's files are in
// the page cache. Message number n of the history has the seq n+1 in both systems.

const (
	firmTopics      = 100_000
	firmPayloadSize = 100
)

// serviceCrowd is one of the loads of the scenario.
type serviceCrowd struct {
	reads                    string // its share of the history, in words
	clients, subtrees, speed int
}

// Both crowds can handle 800,000 messages per second.
var (
	readersOfAll    = serviceCrowd{reads: "everything", clients: 40, subtrees: 1, speed: 20_000}
	readersOfATenth = serviceCrowd{reads: "a tenth", clients: 200, subtrees: 10, speed: 4000}

	serviceCrowds = []serviceCrowd{readersOfAll, readersOfATenth}
)

// label precedes the crowd's results.
func (c serviceCrowd) label() string { return "services, " + c.reads + ": " }

// The results of the scenario services.
const (
	servicesRate         = "messages/s"
	servicesWaiting      = "median waiting, %"
	servicesFirstMessage = "last first message, s"
	servicesCPU          = "server's CPU per message, µs"
	servicesMemory       = "server's memory, MiB"
)

// firm is the state of the scenario.
type firm struct {
	archives
	messages *drill.History
	subtrees map[int][]subtree // by their number, which each crowd chooses
}

// prepare must be called before run. The servers' data goes into dir.
func (f *firm) prepare(programs programs, dir string, total int) error {
	if total < firmTopics {
		return fmt.Errorf("in services, -messages must be at least %d", firmTopics)
	}

	f.messages = &drill.History{
		Prefix:   "firm",
		ID:       "1",
		Messages: total,
		Topics:   firmTopics,
		Size:     firmPayloadSize,
		Nested:   true,
	}
	whole := f.messages.Whole()
	stored := history{
		message: func(buf []byte, seq uint64) (string, []byte) { return whole.Message(int(seq-1), buf) },
		span:    span{last: uint64(total)},
	}

	// PostgreSQL gets a copy of the history for each crowd. With only the tables of the ten subtrees, it would have to
	// merge ten indexes for a service that reads everything.
	f.subtrees = map[int][]subtree{}
	for _, crowd := range serviceCrowds {
		for i, part := range f.messages.Subtrees(crowd.subtrees) {
			f.subtrees[crowd.subtrees] = append(f.subtrees[crowd.subtrees], subtree{part.Filter, i, crowd.subtrees})
		}
		stored.subtrees = append(stored.subtrees, f.subtrees[crowd.subtrees]...)
	}

	f.archives = archives{
		dir:     filepath.Join(dir, "services"),
		history: stored,
		servers: map[string]archive{
			"chorale":  &choraleArchive{binary: programs.chorale},
			"postgres": newPostgresSubtrees("5GB", false),
		},
	}
	return nil
}

// run fills a system in its first round, and measures each crowd.
func (f *firm) run(name string, r run) error {
	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout+2*r.busy)
	defer cancel()

	server, err := f.running(ctx, name)
	if err != nil {
		return err
	}

	for _, crowd := range serviceCrowds {
		crowd.clients = max(1, int(float64(crowd.clients)*r.scale))
		if err := f.measure(ctx, server, crowd, r); err != nil {
			return fmt.Errorf("services that read %s: %w", crowd.reads, err)
		}
	}
	return nil
}

// errServiceDone ends the read of a service that needs no more messages.
var errServiceDone = errors.New("the service is done")

// feed passes a service its messages until it is done.
func feed(ctx context.Context, service *drill.Service, s subtree, read reader) error {
	err := read(ctx, s.after(service.After), func(seq uint64, topic string, payload []byte) error {
		if err := service.Receive(seq, topic, payload); err != nil || !service.Done() {
			return err
		}
		return errServiceDone
	})

	if errors.Is(err, errServiceDone) {
		return nil
	}
	return cmp.Or(err, errors.New("the server has ended the read before the last message"))
}

func (f *firm) measure(ctx context.Context, server archive, crowd serviceCrowd, r run) error {
	services := &drill.Services{
		Clients:  crowd.clients,
		Subtrees: crowd.subtrees,
		Speed:    crowd.speed,
		For:      r.busy,
		History:  f.messages,
	}
	for n := 0; n < f.messages.Messages; n += firmTopics {
		services.Seqs = append(services.Seqs, uint64(n+1))
	}

	tree, err := watchProcessTree(server.PID())
	if err != nil {
		return err
	}

	// PostgreSQL's connections are open, as a pooler such as PgBouncer would have them. The server starts their processes
	// one after the other, which takes seconds once the first queries keep the cores busy.
	_, pooled := server.(*postgresSubtrees)
	readers := make(chan reader, crowd.clients)
	for range crowd.clients {
		read, err := server.Client(ctx, !pooled)
		if err != nil {
			return err
		}
		readers <- read
	}

	// The memory is read only once, because that takes much CPU time if the server has hundreds of processes.
	var memory float64
	var sampling errgroup.Group
	sampling.Go(func() (err error) {
		wait.Sleep(ctx, services.For/2)
		memory, err = tree.anonymousMemory()
		return err
	})

	report := services.Run(ctx, func(ctx context.Context, s *drill.Service) error {
		return feed(ctx, s, f.subtrees[crowd.subtrees][s.Subtree], <-readers)
	})
	if err := errors.Join(report.Err(), sampling.Wait()); err != nil {
		return err
	}
	cpu, err := tree.usedCPU(ctx)
	if err != nil {
		return err
	}

	result := report.Services
	if result.Handled == 0 {
		return errors.New("no message arrived in time: lower -scale, or raise -for")
	}
	r.add(crowd.label()+servicesRate, result.Rate)
	r.add(crowd.label()+servicesWaiting, result.MedianWaiting)
	r.add(crowd.label()+servicesFirstMessage, result.LastFirstMessage)
	r.add(crowd.label()+servicesCPU, float64(cpu/time.Microsecond)/float64(result.Handled))
	r.add(crowd.label()+servicesMemory, memory/(1<<20))
	return nil
}
