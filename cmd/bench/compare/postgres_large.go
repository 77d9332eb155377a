package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// postgresDesks is PostgreSQL's side of the scenario large. Each desk has its own table, as it would with partitioning
// by list, and a covering index on seq. So the server reads one index from front to back. It filters nothing, sorts
// nothing, and never visits the table. With one index on (topic, seq), it would first have to sort millions of rows.
type postgresDesks struct{ postgres }

// deskQuery is also in large.py.
const deskQuery = "select seq, topic, payload from desk0 order by seq"

func (p *postgresDesks) Fill(ctx context.Context, dir string, s *deskStream, last uint64) error {
	p.settings = []string{
		"shared_buffers=1GB",   // the desk's index fits
		"random_page_cost=1.1", // the usual value for an SSD or a cached table
		"maintenance_work_mem=512MB",
	}
	if err := p.Start(ctx, dir); err != nil {
		return err
	}

	for desk := range uint64(desks) {
		t := table{name: "desk" + strconv.FormatUint(desk, 10), index: bySeq, fillFactor: 100}
		err := p.createTable(ctx, t, func(rows *copyWriter) {
			var topic string
			var payload []byte
			for seq := desk + 1; seq <= last; seq += desks {
				topic, payload = s.message(payload[:0], seq)
				rows.add(seq, topic, payload)
			}
		})
		if err != nil {
			return fmt.Errorf("fill %s: %w", t.name, err)
		}
	}
	return p.exec(ctx, "checkpoint") // or the server would write its buffers during a measurement
}

func (p *postgresDesks) Address() string { return p.url }

// ReadDesk streams the rows of one query in the binary format. That costs the server no more than COPY does.
func (p *postgresDesks) ReadDesk(ctx context.Context, check *deskCheck) error {
	conn, err := pgconn.Connect(ctx, p.url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)

	inBinary := []int16{1}
	rows := conn.ExecParams(ctx, deskQuery, nil, nil, nil, inBinary)

	var wrong error
	for wrong == nil && rows.NextRow() {
		row := rows.Values()
		wrong = checkNext(check, binary.BigEndian.Uint64(row[0]), row[1], row[2])
	}
	_, err = rows.Close()
	return errors.Join(wrong, err)
}
