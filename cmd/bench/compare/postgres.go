package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"chorale/cmd/bench/laps"
	"chorale/jepsen/procs"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file is PostgreSQL's side of the scenario crowd, in which many clients each recover one account at once. The
// scenario entities uses the same kind of server and table.

// poolSize is the number of connections that the clients share. PostgreSQL needs a process for each.
const poolSize = 50

var postgresSettings = []string{
	// For the readers.
	"shared_buffers=256MB", "effective_io_concurrency=200", "jit=off",
	"max_parallel_workers_per_gather=0", "autovacuum=off",
	// For the load, which isn't measured.
	"maintenance_work_mem=2GB", "wal_level=minimal", "max_wal_senders=0",
	"unix_socket_directories=", "log_min_messages=panic",
}

// postgres is a table in the order of arrival, with a covering index on (topic, seq). The index includes the payload,
// so a reader finds the messages of an account side by side, and never visits the table.
type postgres struct {
	synced bool // commits wait for the disk
	url    string
	server *exec.Cmd
	pool   chan *pgconn.PgConn
	writer *pgconn.PgConn // of Publisher
}

// postgresCommand returns a command for a program of PostgreSQL. Those refuse to run as root.
func postgresCommand(dir, program string, args ...string) *exec.Cmd {
	if debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program); len(debian) > 0 {
		program = debian[len(debian)-1]
	}
	if os.Getuid() == 0 {
		args = append([]string{"--reuid=postgres", "--regid=postgres", "--clear-groups", program}, args...)
		program = "setpriv"
	}
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	return cmd
}

func initPostgres(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "data")); err == nil {
		return nil
	}
	if os.Getuid() == 0 {
		if err := exec.Command("chown", "postgres", dir).Run(); err != nil {
			return err
		}
	}
	return postgresCommand(dir, "initdb", "-D", "data", "--locale", "C", "-A", "trust", "-U", "postgres", "-N").Run()
}

func (p *postgres) Start(ctx context.Context, dir string) error {
	if err := initPostgres(dir); err != nil {
		return fmt.Errorf("create a database: %w. Install PostgreSQL, and let its user reach %s", err, dir)
	}

	ports, err := procs.FreePorts(1)
	if err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(ports[0])
	p.url = "postgres://postgres@" + ports[0] + "?sslmode=disable"
	p.pool = make(chan *pgconn.PgConn, poolSize)

	p.server = postgresCommand(dir, "postgres", "-D", "data", "-h", host, "-p", port, "-c", fmt.Sprint("fsync=", p.synced))
	for _, setting := range postgresSettings {
		p.server.Args = append(p.server.Args, "-c", setting)
	}
	if err := p.server.Start(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return await(ctx, p.growPool)
}

func (p *postgres) growPool(ctx context.Context) error {
	if len(p.pool) == poolSize {
		return nil
	}
	conn, err := pgconn.Connect(ctx, p.url)
	if err == nil {
		p.pool <- conn
	}
	return err
}

func (p *postgres) PID() int { return p.server.Process.Pid }

func (p *postgres) Stop() {
	if p.writer != nil {
		_ = p.writer.Close(context.Background())
	}
	for len(p.pool) > 0 {
		_ = (<-p.pool).Close(context.Background())
	}
	shutDown(p.server)
}

func (p *postgres) Load(ctx context.Context, s *laps.Stream, messages uint64) error {
	return p.createTable(ctx, func(w io.Writer) error { return writeRows(w, s, messages) })
}

// createTable creates the table and its index. The function write supplies the rows, in the text format of COPY.
func (p *postgres) createTable(ctx context.Context, write func(io.Writer) error) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	if err := conn.Exec(ctx, "begin; create table m (seq bigint, topic text, payload text)").Close(); err != nil {
		return err
	}

	rows, w := io.Pipe()
	defer rows.Close()
	go func() { w.CloseWithError(write(w)) }()
	// Without freeze, the first reader of each page would have to write it.
	if _, err := conn.CopyFrom(ctx, rows, "copy m from stdin (freeze)"); err != nil {
		return err
	}
	if err := conn.Exec(ctx, "create unique index on m (topic, seq) include (payload); commit").Close(); err != nil {
		return err
	}

	// An index-only scan needs a current visibility map.
	return conn.Exec(ctx, "vacuum analyze m").Close()
}

func writeRows(out io.Writer, s *laps.Stream, messages uint64) error {
	w := bufio.NewWriterSize(out, 1<<20)
	var topic string
	var row, payload []byte
	for seq := uint64(1); seq <= messages; seq++ {
		topic, payload = s.Message(payload[:0], seq)
		row = append(strconv.AppendUint(row[:0], seq, 10), '\t')
		row = append(append(row, topic...), '\t')
		row = append(append(row, payload...), '\n')
		if _, err := w.Write(row); err != nil {
			return err
		}
	}
	return w.Flush()
}

// Publisher uses the time as the seq, so that its rows differ from those of earlier runs.
func (p *postgres) Publisher(ctx context.Context) (publish func(string, []byte) error, err error) {
	p.writer, err = pgconn.Connect(ctx, p.url)
	if err != nil {
		return nil, err
	}

	_, err = p.writer.Prepare(ctx, "publish", "insert into m (seq, topic, payload) values ($1, $2, $3)", nil)
	return func(topic string, payload []byte) error {
		row := [][]byte{strconv.AppendInt(nil, time.Now().UnixNano(), 10), []byte(topic), payload}
		return p.writer.ExecPrepared(ctx, "publish", row, nil, nil).Read().Err
	}, err
}

func (p *postgres) Connect(ctx context.Context) (recoverer, error) { return p.recover, p.growPool(ctx) }

func (p *postgres) recover(ctx context.Context, check *laps.Check) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	const query = "select seq, topic, payload from m where topic like $1 order by seq"
	pattern := strings.Replace(check.Filters()[0], "**", "%", 1)
	inBinary := []int16{1}
	rows := conn.ExecParams(ctx, query, [][]byte{[]byte(pattern)}, nil, nil, inBinary)

	var wrong error
	for wrong == nil && rows.NextRow() {
		row := rows.Values()
		wrong = check.Next(binary.BigEndian.Uint64(row[0]), string(row[1]), row[2])
	}
	_, err := rows.Close()
	return errors.Join(wrong, err, check.End())
}
