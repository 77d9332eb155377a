package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"runtime"
	"unsafe"

	drill "chorale/cmd/bench/crowd"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"
)

// postgresFirm is PostgreSQL's side of the scenario services. Each subtree that a service reads has its own table, with
// a covering index on seq, as in postgresDesks. So each crowd has its own copy of the history. With only the tables of
// the subtrees, the server would have to merge ten indexes for a service that reads everything.
type postgresFirm struct{ postgres }

func firmTable(crowd serviceCrowd, subtree int) string {
	return fmt.Sprintf("subtree_%d_of_%d", subtree, crowd.subtrees)
}

func (p *postgresFirm) Fill(ctx context.Context, dir string, h *drill.History) error {
	p.settings = []string{
		"shared_buffers=5GB",   // all indexes fit
		"random_page_cost=1.1", // the usual value for an SSD or a cached table
		"maintenance_work_mem=512MB",
		"max_connections=300", // one for each service
	}
	if err := p.Start(ctx, dir); err != nil {
		return err
	}
	if err := p.exec(ctx, "create extension pg_prewarm"); err != nil {
		return err
	}

	// A COPY uses only one core, so several tables are filled at once.
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	for _, crowd := range serviceCrowds {
		for subtree, part := range h.Subtrees(crowd.subtrees) {
			group.Go(func() error { return p.fillTable(running, crowd, subtree, part) })
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return p.exec(ctx, "checkpoint") // or the server would write its buffers during a measurement
}

// fillTable stores the messages of a subtree, and reads their index into the shared buffers.
func (p *postgresFirm) fillTable(ctx context.Context, crowd serviceCrowd, subtree int, part drill.Part) error {
	if err := p.growPool(ctx); err != nil {
		return err
	}

	t := table{name: firmTable(crowd, subtree), index: bySeq, fillFactor: 100}
	err := p.createTable(ctx, t, func(rows *copyWriter) {
		var topic string
		var payload []byte
		for n := range part.Messages {
			topic, payload = part.Message(n, payload[:0])
			rows.add(uint64(subtree+n*crowd.subtrees+1), topic, payload)
		}
	})
	if err != nil {
		return fmt.Errorf("fill %s: %w", t.name, err)
	}
	return p.exec(ctx, "select pg_prewarm(indexrelid) from pg_index where indrelid = '"+t.name+"'::regclass")
}

// Reader opens all connections in advance, as a pooler such as PgBouncer would have. The server starts their processes
// one after the other, which takes seconds once the first queries keep the cores busy.
func (p *postgresFirm) Reader(ctx context.Context, crowd serviceCrowd) (serviceReader, error) {
	idle := make(chan *pgconn.PgConn, crowd.clients)
	for range crowd.clients {
		conn, err := pgconn.Connect(ctx, p.url)
		if err != nil {
			return nil, err
		}
		idle <- conn
	}

	return func(ctx context.Context, s *drill.Service) error {
		conn := <-idle
		defer conn.Close(ctx) // this ends the query, whereas closing its rows would read all that remain
		return streamRows(ctx, conn, firmTable(crowd, s.Subtree), s)
	}, nil
}

// streamRows passes a service the rows of one query, which arrive in the binary format. TCP's flow control holds the
// server back while the service is busy.
func streamRows(ctx context.Context, conn *pgconn.PgConn, table string, s *drill.Service) error {
	const query = "select seq, topic, payload from %s where seq > %d order by seq"
	inBinary := []int16{1}
	rows := conn.ExecParams(ctx, fmt.Sprintf(query, table, s.After), nil, nil, nil, inBinary)

	for rows.NextRow() {
		row := rows.Values()
		topic := unsafe.String(unsafe.SliceData(row[1]), len(row[1])) // Chorale's client doesn't copy the topic either
		if err := s.Receive(binary.BigEndian.Uint64(row[0]), topic, row[2]); err != nil || s.Done() {
			return err
		}
	}
	_, err := rows.Close()
	return err
}
