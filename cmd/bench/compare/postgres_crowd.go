package main

import (
	"context"
	"encoding/binary"
	"errors"
	"strconv"
	"strings"
	"time"

	"chorale/cmd/bench/accounts"
	"chorale/cmd/bench/live"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file has PostgreSQL's clients in the scenario crowd, in which many clients each recover one account at once.

// recoverQuery asks for a range of topics. With LIKE, only a plan for one particular pattern could use the index, so
// the server would plan each query anew.
const recoverQuery = "select seq, topic, payload from m where topic >= $1 and topic < $2 order by seq"

// Connect returns a client of the pool. Its first call opens all connections.
func (p *postgres) Connect(ctx context.Context) (recoverer, error) {
	if len(p.pool) == poolSize {
		return p.recover, nil
	}
	return p.recover, p.preparePool(ctx, poolSize, func(conn *pgconn.PgConn) error {
		if err := conn.Exec(ctx, "set plan_cache_mode = force_generic_plan").Close(); err != nil {
			return err
		}
		if _, err := conn.Prepare(ctx, "recover", recoverQuery, nil); err != nil {
			return err
		}
		// The server makes the plan at the first execution. This range is empty.
		return conn.ExecPrepared(ctx, "recover", [][]byte{{}, {}}, nil, nil).Read().Err
	})
}

func (p *postgres) recover(ctx context.Context, check *accounts.Check) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	root := strings.TrimSuffix(check.Filter(), "/**")
	subtree := [][]byte{[]byte(root + "/"), []byte(root + "0")} // the digit follows the slash in ASCII
	inBinary := []int16{1}
	return checkRows(conn.ExecPrepared(ctx, "recover", subtree, nil, inBinary), check)
}

func checkRows(rows *pgconn.ResultReader, check *accounts.Check) error {
	var wrong error
	for wrong == nil && rows.NextRow() {
		row := rows.Values()
		wrong = check.Next(binary.BigEndian.Uint64(row[0]), string(row[1]), row[2])
	}
	_, err := rows.Close()
	return errors.Join(wrong, err, check.End())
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
