package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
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

// firmServer is a system that stores the history of the services.
type firmServer interface {
	// Fill starts the server in an empty directory, and stores the history.
	Fill(ctx context.Context, dir string, h *drill.History) error
	// Reader returns the function with which the services of a crowd read. The measured time begins afterwards.
	Reader(ctx context.Context, crowd serviceCrowd) (serviceReader, error)
	// PID returns the ID of the server's main process.
	PID() int
	Stop()
}

// serviceReader passes a service its messages until it is done. Each call has its own connection, and closes it.
type serviceReader func(context.Context, *drill.Service) error

// firm has the servers of the scenario. They keep running from their first round until stop.
type firm struct {
	dir     string
	history *drill.History

	servers map[string]firmServer
	filled  map[string]error // by system; a load that has failed isn't repeated
}

// prepare must be called before run. The servers' data goes into dir.
func (f *firm) prepare(programs programs, dir string, total int) error {
	if total < firmTopics {
		return fmt.Errorf("in services, -messages must be at least %d", firmTopics)
	}

	f.dir = dir
	f.history = &drill.History{
		Prefix:   "firm",
		ID:       "1",
		Messages: total,
		Topics:   firmTopics,
		Size:     firmPayloadSize,
		Nested:   true,
	}
	f.filled = map[string]error{}
	f.servers = map[string]firmServer{
		"chorale":  &choraleFirm{choraleArchive{binary: programs.chorale}},
		"postgres": &postgresFirm{},
	}
	return nil
}

func (f *firm) stop() {
	for _, server := range f.servers {
		server.Stop()
	}
}

// run fills a system in its first round, and measures each crowd.
func (f *firm) run(name string, r run) error {
	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout+2*r.busy)
	defer cancel()

	if _, tried := f.filled[name]; !tried {
		f.filled[name] = f.fill(ctx, name)
	}
	if err := f.filled[name]; err != nil {
		return fmt.Errorf("load the history: %w", err)
	}

	for _, crowd := range serviceCrowds {
		crowd.clients = max(1, int(float64(crowd.clients)*r.scale))
		if err := f.measure(ctx, f.servers[name], crowd, r); err != nil {
			return fmt.Errorf("services that read %s: %w", crowd.reads, err)
		}
	}
	return nil
}

func (f *firm) fill(ctx context.Context, name string) error {
	dir := filepath.Join(f.dir, "services-"+name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}

	defer syscall.Sync() // otherwise, the kernel would finish these writes during a measurement
	return f.servers[name].Fill(ctx, dir, f.history)
}

func (f *firm) measure(ctx context.Context, server firmServer, crowd serviceCrowd, r run) error {
	services := &drill.Services{
		Clients:  crowd.clients,
		Subtrees: crowd.subtrees,
		Speed:    crowd.speed,
		For:      r.busy,
		History:  f.history,
	}
	for n := 0; n < f.history.Messages; n += firmTopics {
		services.Seqs = append(services.Seqs, uint64(n+1))
	}

	tree, err := watchProcessTree(server.PID())
	if err != nil {
		return err
	}
	read, err := server.Reader(ctx, crowd)
	if err != nil {
		return err
	}

	// The memory is read only once, because that takes much CPU time if the server has hundreds of processes.
	var memory float64
	var sampling errgroup.Group
	sampling.Go(func() (err error) {
		wait.Sleep(ctx, services.For/2)
		memory, err = tree.anonymousMemory()
		return err
	})

	report := services.Run(ctx, read)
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
