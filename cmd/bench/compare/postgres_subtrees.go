package main

import (
	"context"
	"fmt"
	"runtime"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"
)

// postgresSubtrees is PostgreSQL's side of the scenarios large and services. Each subtree that a client reads has its
// own table, as it would with partitioning by list, and a covering index on seq. So the server reads one index from
// front to back. It filters nothing, sorts nothing, and never visits the table. With one index on (topic, seq), it
// would first have to sort millions of rows.
type postgresSubtrees struct {
	postgres
	withTLS bool // and a password, once the tables are filled
}

// newPostgresSubtrees takes the size of the shared buffers, into which all indexes must fit.
func newPostgresSubtrees(buffers string, withTLS bool) *postgresSubtrees {
	settings := []string{
		"shared_buffers=" + buffers,
		"random_page_cost=1.1", // the usual value for an SSD or a cached table
		"maintenance_work_mem=512MB",
		"max_connections=300", // one for each service
	}
	return &postgresSubtrees{postgres{settings: settings}, withTLS}
}

func tableOf(s subtree) string { return fmt.Sprintf("subtree_%d_of_%d", s.number, s.of) }

func subtreeQuery(s subtree, after uint64) string {
	return fmt.Sprintf("select seq, topic, payload from %s where seq > %d order by seq", tableOf(s), after)
}

func (p *postgresSubtrees) Load(ctx context.Context, h history) error {
	// A COPY uses only one core, so several tables are filled at once.
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	for _, s := range h.subtrees {
		group.Go(func() error { return p.fillTable(running, h, s) })
	}
	if err := group.Wait(); err != nil {
		return err
	}

	// Without the checkpoint, the server would write its buffers during a measurement.
	if err := p.exec(ctx, "create extension pg_prewarm; checkpoint"); err != nil {
		return err
	}
	if p.withTLS {
		if err := p.restartSecurely(ctx, p.server.Dir); err != nil {
			return err
		}
	}
	return p.prewarm(ctx)
}

func (p *postgresSubtrees) fillTable(ctx context.Context, h history, s subtree) error {
	if err := p.growPool(ctx); err != nil {
		return err
	}

	err := p.createTable(ctx, table{name: tableOf(s), index: bySeq, fillFactor: 100}, func(rows *copyWriter) {
		var topic string
		var payload []byte
		for n := range s.countUpTo(h.last) {
			topic, payload = h.message(payload[:0], s.seq(n))
			rows.add(s.seq(n), topic, payload)
		}
	})
	if err != nil {
		return fmt.Errorf("fill %s: %w", tableOf(s), err)
	}
	return nil
}

// prewarm reads the indexes into the shared buffers.
func (p *postgresSubtrees) prewarm(ctx context.Context) error {
	admin, err := pgconn.Connect(ctx, p.adminURL)
	if err != nil {
		return err
	}
	defer admin.Close(ctx)
	return admin.Exec(ctx, "select pg_prewarm(indexrelid) from pg_stat_user_indexes").Close()
}

// Client streams the rows of one query in the binary format. That costs the server no more than COPY does. TCP's flow
// control holds the server back while a client is busy.
func (p *postgresSubtrees) Client(ctx context.Context, connecting bool) (reader, error) {
	connect := func(ctx context.Context) (*pgconn.PgConn, error) { return pgconn.Connect(ctx, p.url) }
	if !connecting {
		open, err := connect(ctx)
		if err != nil {
			return nil, err
		}
		connect = func(context.Context) (*pgconn.PgConn, error) { return open, nil }
	}

	return func(ctx context.Context, q query, receive receiver) error {
		conn, err := connect(ctx)
		if err != nil {
			return err
		}
		defer conn.Close(ctx) // this ends the query, whereas closing its rows would read all that remain
		return passRows(conn.ExecParams(ctx, subtreeQuery(q.subtree, q.after), nil, nil, nil, inBinary), receive)
	}, nil
}

func (p *postgresSubtrees) pythonAccess(s subtree) pythonAccess {
	return pythonAccess{System: "postgres", Address: p.url, Options: map[string]string{"query": subtreeQuery(s, 0)}}
}
