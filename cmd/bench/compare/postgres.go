package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"unsafe"

	"chorale/jepsen/procs"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"
)

// This file starts PostgreSQL, and loads the history of the scenario crowd. The scenarios entities, large and services
// use the same kind of server and table. The server syncs each commit, as it does by default.

// poolSize is the number of connections that the clients share. PostgreSQL needs a process for each.
const poolSize = 50

var postgresSettings = []string{
	// For the readers.
	"shared_buffers=256MB", "effective_io_concurrency=200", "jit=off",
	"max_parallel_workers_per_gather=0", "autovacuum=off",
	// For the load, which isn't measured. Load keeps the cores busy with one partition each.
	"maintenance_work_mem=32MB", "max_parallel_maintenance_workers=0", "wal_level=minimal", "max_wal_senders=0",
	"unix_socket_directories=", "log_min_messages=panic",
}

// postgres is a table in the order of arrival, with a covering index on (topic, seq). The index includes the payload,
// so a reader finds the messages of an account side by side, and never visits the table.
type postgres struct {
	security
	partitions int      // into which Load divides the messages
	settings   []string // override postgresSettings
	url        string   // for clients
	adminURL   string
	server     *exec.Cmd
	pool       chan *pgconn.PgConn
	writer     *postgresWriter // of Publisher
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
	if err := giveToPostgres(dir); err != nil {
		return err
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
	p.adminURL = "postgres://postgres@" + ports[0] + "?sslmode=disable"
	p.url = p.adminURL
	p.pool = make(chan *pgconn.PgConn, poolSize)

	var tlsSettings []string
	if p.secure {
		tlsSettings, err = securePostgres(dir)
		if err != nil {
			return err
		}
	}

	p.server = postgresCommand(dir, "postgres", "-D", "data", "-h", host, "-p", port)
	for _, setting := range slices.Concat(postgresSettings, p.settings, tlsSettings) {
		p.server.Args = append(p.server.Args, "-c", setting)
	}
	if err := p.server.Start(); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := await(ctx, p.growPool); err != nil || !p.secure {
		return err
	}
	return p.switchToAppRole(ctx, p.appURL(ports[0]))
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

// preparePool grows the pool to a number of connections, and calls prepare for each.
func (p *postgres) preparePool(ctx context.Context, size int, prepare func(*pgconn.PgConn) error) (err error) {
	for err == nil && len(p.pool) < size {
		err = p.growPool(ctx)
	}
	for i := 0; err == nil && i < len(p.pool); i++ {
		conn := <-p.pool
		err = prepare(conn)
		p.pool <- conn
	}
	return err
}

func (p *postgres) PID() int { return p.server.Process.Pid }

func (p *postgres) Stop() {
	if p.writer != nil {
		p.writer.close()
		p.writer = nil
	}
	for len(p.pool) > 0 {
		_ = (<-p.pool).Close(context.Background())
	}
	shutDown(p.server)
	p.server = nil
}

// Load divides the messages equally among the partitions of the table m. With retention by age, PostgreSQL's manual
// recommends a partition for each period, because dropping a partition is much cheaper than deleting its rows. Each
// partition is in the state after a nightly REINDEX. One more partition, which is empty, takes the new messages.
func (p *postgres) Load(ctx context.Context, h history) error {
	if err := p.exec(ctx, "create table m "+columns+" partition by range (seq)"); err != nil {
		return err
	}

	// A COPY uses only one core, so several partitions are filled at once.
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(runtime.NumCPU())
	for i := range p.partitions {
		group.Go(func() error {
			if err := p.growPool(running); err != nil {
				return err
			}
			return p.loadPartition(running, fmt.Sprint("m", i+1), h.message, h.part(i, p.partitions))
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	return p.exec(ctx, fmt.Sprintf("create table today partition of m for values from (%d) to (maxvalue); "+
		"create unique index on today (topic, seq) include (payload)", h.last+1))
}

func (p *postgres) loadPartition(ctx context.Context, name string, message generator, messages span) error {
	// A partition that gets no more rows needs no free space in its index.
	err := p.createTable(ctx, table{name: name, index: byTopic, fillFactor: 100}, func(rows *copyWriter) {
		var topic string
		var payload []byte
		for seq := messages.after + 1; seq <= messages.last; seq++ {
			topic, payload = message(payload[:0], seq)
			rows.add(seq, topic, payload)
		}
	})
	if err != nil {
		return err
	}

	log.Printf("  loaded partition %s", name)
	return p.exec(ctx, fmt.Sprintf("alter table m attach partition %s for values from (%d) to (%d)",
		name, messages.after+1, messages.last+1))
}

// exec runs statements that return no rows.
func (p *postgres) exec(ctx context.Context, sql string) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()
	return conn.Exec(ctx, sql).Close()
}

// inBinary asks for all columns of a result in the binary format.
var inBinary = []int16{1}

// passRows passes on rows with a seq, a topic and a payload. If receive fails, the connection can only be closed.
func passRows(rows *pgconn.ResultReader, receive receiver) error {
	for rows.NextRow() {
		row := rows.Values()
		topic := unsafe.String(unsafe.SliceData(row[1]), len(row[1])) // Chorale's client doesn't copy the topic either
		if err := receive(binary.BigEndian.Uint64(row[0]), topic, row[2]); err != nil {
			return err
		}
	}
	_, err := rows.Close()
	return err
}

const columns = "(seq bigint, topic text, payload text)"

const (
	byTopic = "(topic, seq) include (payload)" // the index for readers of single topics
	bySeq   = "(seq) include (topic, payload)" // the index for readers of a whole table
)

// table describes a table with a covering index.
type table struct {
	name       string
	index      string // its columns, such as byTopic
	fillFactor int    // how full the pages of the index are, in percent; PostgreSQL's default is 90
}

// createTable creates a table and its index. The function write supplies the rows.
func (p *postgres) createTable(ctx context.Context, t table, write func(*copyWriter)) error {
	conn := <-p.pool
	defer func() { p.pool <- conn }()

	// With wal_level=minimal, filling a table in the transaction that has created it writes no log.
	if err := conn.Exec(ctx, "begin; create table "+t.name+" "+columns).Close(); err != nil {
		return err
	}

	rows, w := io.Pipe()
	defer rows.Close()
	go func() { w.CloseWithError(writeCopy(w, write)) }()
	// Without freeze, the first reader of each page would have to write it.
	if _, err := conn.CopyFrom(ctx, rows, "copy "+t.name+" from stdin (format binary, freeze)"); err != nil {
		return err
	}

	const index = "create unique index on %s %s with (fillfactor = %d); commit"
	if err := conn.Exec(ctx, fmt.Sprintf(index, t.name, t.index, t.fillFactor)).Close(); err != nil {
		return err
	}

	// An index-only scan needs a current visibility map.
	return conn.Exec(ctx, "vacuum analyze "+t.name).Close()
}

// copyWriter writes rows in the binary format of COPY. Its bufio.Writer remembers the first error until it is flushed.
type copyWriter struct{ out *bufio.Writer }

func writeCopy(out io.Writer, write func(*copyWriter)) error {
	const header, trailer = "PGCOPY\n\xff\r\n\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00", "\xff\xff"
	w := bufio.NewWriterSize(out, 1<<20)
	_, _ = w.WriteString(header)
	write(&copyWriter{w})
	_, _ = w.WriteString(trailer)
	return w.Flush()
}

// add writes the number of fields, and then the length and the value of each.
func (w *copyWriter) add(seq uint64, topic string, payload []byte) {
	row := binary.BigEndian.AppendUint16(w.out.AvailableBuffer(), 3)
	row = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(row, 8), seq)
	row = append(binary.BigEndian.AppendUint32(row, uint32(len(topic))), topic...)
	row = append(binary.BigEndian.AppendUint32(row, uint32(len(payload))), payload...)
	_, _ = w.out.Write(row)
}
