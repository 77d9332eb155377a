package main

import (
	"context"
	"encoding/binary"
	"errors"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file is PostgreSQL's side of the scenario entities, which loads the events of single orders and appends to
// them.

// orderStatements are prepared on each connection.
var orderStatements = map[string]string{
	"load":   "select seq, payload from m where topic = $1 order by seq",
	"last":   "select seq, payload from m where topic = $1 order by seq desc limit 1",
	"append": "insert into m (topic, seq, payload) values ($1, $2, $3)",
}

// postgresOrders is one server that syncs each commit. The column seq counts the events of each order, so the unique
// index refuses an append to an old version.
type postgresOrders struct{ postgres }

func (p *postgresOrders) Fill(ctx context.Context, dir string, orders int) error {
	if err := p.Start(ctx, dir); err != nil {
		return err
	}

	// The table is m (seq, topic, payload), with a unique index on (topic, seq) that includes the payload.
	err := p.createTable(ctx, table{name: "m", index: byTopic, fillFactor: 90}, func(rows *copyWriter) {
		for order, event := range orderEvents(orders) {
			rows.add(uint64(event+1), orderTopic(order), orderEvent(order, event))
		}
	})
	if err != nil {
		return err
	}
	return p.connect(ctx)
}

func (p *postgresOrders) Secure(ctx context.Context, dir string) error {
	if err := p.restartSecurely(ctx, dir); err != nil {
		return err
	}
	return p.connect(ctx)
}

func (p *postgresOrders) connect(ctx context.Context) error {
	const connections = orderWorkers + 1 // one more for the new orders
	return p.preparePool(ctx, connections, func(conn *pgconn.PgConn) error {
		for name, sql := range orderStatements {
			if _, err := conn.Prepare(ctx, name, sql, nil); err != nil {
				return err
			}
		}
		return nil
	})
}

func (p *postgresOrders) LoadOrder(ctx context.Context, order int) ([][]byte, uint64, error) {
	return p.query(ctx, "load", order)
}

func (p *postgresOrders) LastEvent(ctx context.Context, order int) ([]byte, error) {
	events, _, err := p.query(ctx, "last", order)
	if len(events) == 0 {
		return nil, errors.Join(err, errors.New("the order has no events"))
	}
	return events[0], err
}

func (p *postgresOrders) query(ctx context.Context, name string, order int) (events [][]byte, seq uint64, err error) {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	result := conn.ExecPrepared(ctx, name, [][]byte{[]byte(orderTopic(order))}, nil, inBinary).Read()
	for _, row := range result.Rows {
		seq = binary.BigEndian.Uint64(row[0])
		events = append(events, row[1])
	}
	return events, seq, result.Err
}

func (p *postgresOrders) Append(ctx context.Context, order int, version uint64, events ...[]byte) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	var transaction pgconn.Batch
	for _, payload := range events {
		version++
		row := [][]byte{[]byte(orderTopic(order)), strconv.AppendUint(nil, version, 10), payload}
		transaction.ExecPrepared("append", row, nil, nil)
	}
	return conn.ExecBatch(ctx, &transaction).Close()
}
