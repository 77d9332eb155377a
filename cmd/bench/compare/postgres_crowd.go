package main

import (
	"context"
	"crypto/tls"
	"errors"
	"strconv"
	"strings"
	"time"

	"chorale/cmd/bench/live"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file has PostgreSQL's clients in the scenario crowd, in which many clients recover their accounts at once.

// crowdSettings give each client room for its own connection. A prepared query is planned only once, and reads only
// the covering indexes.
var crowdSettings = []string{
	"max_connections=" + strconv.Itoa(crowdClients+100),
	"plan_cache_mode=force_generic_plan", "enable_seqscan=off", "enable_bitmapscan=off",
}

// recoverQueries has the prepared queries by name. One account is a range of topics. With LIKE, only a plan for one
// particular pattern could use the index, so the server would plan each query anew.
var recoverQueries = map[string]string{
	"range": "select seq, topic, payload from m where topic >= $1 and topic < $2 order by seq",
	"list":  "select seq, topic, payload from m where topic = any($1::text[]) order by seq",
}

// recoverQuery returns the name and the arguments of a client's query.
func recoverQuery(q query) (name string, args [][]byte) {
	if len(q.filters) > 1 {
		return "list", [][]byte{[]byte("{" + strings.Join(q.topics, ",") + "}")}
	}
	root := strings.TrimSuffix(q.filters[0], "/**")
	return "range", [][]byte{[]byte(root + "/"), []byte(root + "0")} // the digit follows the slash in ASCII
}

// planRecoveries prepares the queries. The server makes a plan at the first execution, so each runs once, for nothing.
func planRecoveries(ctx context.Context, conn *pgconn.PgConn) error {
	for name, nothing := range map[string][][]byte{"range": {{}, {}}, "list": {[]byte("{}")}} {
		if _, err := conn.Prepare(ctx, name, recoverQueries[name], nil); err != nil {
			return err
		}
		if err := conn.ExecPrepared(ctx, name, nothing, nil, nil).Read().Err; err != nil {
			return err
		}
	}
	return nil
}

// Client returns a client of the pool, and its first call opens all connections. For a connecting client, the server
// starts a process instead.
func (p *postgres) Client(ctx context.Context, connecting bool) (reader, error) {
	if connecting {
		return connectingReader(p.url)
	}
	if len(p.pool) == poolSize {
		return p.recover, nil
	}
	return p.recover, p.preparePool(ctx, poolSize, func(conn *pgconn.PgConn) error { return planRecoveries(ctx, conn) })
}

func (p *postgres) recover(ctx context.Context, q query, receive receiver) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	name, args := recoverQuery(q)
	return passRows(conn.ExecPrepared(ctx, name, args, nil, inBinary), receive)
}

// connectingReader returns a client that connects with TLS, and then prepares and runs its query in one round trip.
func connectingReader(url string) (reader, error) {
	config, err := pgconn.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	// Before version 18, PostgreSQL accepts only this curve, and a wrong guess would cost another round trip.
	config.TLSConfig.CurvePreferences = []tls.CurveID{tls.CurveP256}

	return func(ctx context.Context, q query, receive receiver) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)

		name, args := recoverQuery(q)
		pipeline := conn.StartPipeline(ctx)
		pipeline.SendPrepare(name, recoverQueries[name], nil)
		pipeline.SendQueryPrepared(name, args, nil, inBinary)
		if err := pipeline.Sync(); err != nil {
			return err
		}

		if _, err := pipeline.GetResults(); err != nil { // the description of the statement
			return err
		}
		rows, err := pipeline.GetResults()
		if err != nil {
			return err
		}
		if err := passRows(rows.(*pgconn.ResultReader), receive); err != nil {
			return err
		}
		return pipeline.Close() // a pooler would drop its connection to the server if the client left before the end
	}, nil
}

// postgresWriter inserts the live stream. Like Chorale's publisher, it doesn't wait for each message: the rows that
// arrive during a commit share the next transaction. One transaction per row wouldn't keep the rate beside a crowd.
type postgresWriter struct {
	conn *pgconn.PgConn
	rows chan [][]byte
	done chan struct{} // closed when run has returned
	err  error         // valid after done
}

// Publisher uses the time as the seq, so that its rows differ from those of earlier runs. Its function returns the
// error of an earlier message.
func (p *postgres) Publisher(ctx context.Context) (func(string, []byte) error, error) {
	conn, err := pgconn.Connect(ctx, p.url)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Prepare(ctx, "publish", "insert into m (seq, topic, payload) values ($1, $2, $3)", nil); err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}

	// A writer that falls further behind than its queue holds up the stream, which then reports a lower rate.
	w := &postgresWriter{conn: conn, rows: make(chan [][]byte, live.Rate/4), done: make(chan struct{})}
	p.writer = w
	go w.run(ctx)
	return w.publish, nil
}

func (w *postgresWriter) publish(topic string, payload []byte) error {
	select {
	case w.rows <- [][]byte{strconv.AppendInt(nil, time.Now().UnixNano(), 10), []byte(topic), payload}:
		return nil
	case <-w.done:
		return w.err
	}
}

func (w *postgresWriter) run(ctx context.Context) {
	defer close(w.done)
	for row := range w.rows {
		var transaction pgconn.Batch
		transaction.ExecPrepared("publish", row, nil, nil)
		for range len(w.rows) {
			transaction.ExecPrepared("publish", <-w.rows, nil, nil)
		}
		w.err = w.conn.ExecBatch(ctx, &transaction).Close()
		if w.err != nil {
			return
		}
	}
}

func (w *postgresWriter) close() {
	close(w.rows)
	<-w.done
	_ = w.conn.Close(context.Background())
}
