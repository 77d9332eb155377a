package main

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// This file says which figures are published: how each is measured, and where it appears in a table.
// docs/reference/benchmarks.md describes these set-ups in words, so keep the two in step.

// limitedReads is how many reads per second the limited disk allows.
const limitedReads = 3000

// linkMegabits is how many megabits per second the limited link allows.
const linkMegabits = 1000

// part is one comparison, with its table in benchmarks.md.
type part struct {
	name  string
	args  string        // of the comparison
	small string        // further arguments for -small, which override the others
	takes time.Duration // roughly, on two cores
	table func(*record) string
}

var parts = []part{
	{
		name: "crowd", takes: 17 * time.Minute, table: crowdTable,
		args: "-scenarios crowd -systems chorale,postgres,pgbouncer -messages 47000000 -week 40000000 -pace 100000 " +
			fmt.Sprint("-iops ", limitedReads, " -rounds 3"),
		small: "-messages 1400000 -week 1200000 -pace 50000",
	},
	{
		name: "publishers", takes: 5 * time.Minute, table: publishersTable,
		args:  "-scenarios publishers -systems chorale,js-fsync,kafka-fsync -for 2s -jvm-warm-up 15s -rounds 5",
		small: "-for 300ms -jvm-warm-up 500ms",
	},
	{
		name: "lasting", takes: 12 * time.Minute, table: lastingTable,
		args: "-scenarios publish -systems chorale,js-fsync,js-batch,kafka-fsync " +
			"-lasting 1100 -for 5s -warm-up 64 -jvm-warm-up 10s -rounds 3",
		small: "-lasting 20 -for 300ms -warm-up 5 -jvm-warm-up 500ms",
	},
	{
		name: "live", takes: 3 * time.Minute, table: liveTable,
		args:  "-scenarios live -systems chorale,js-fsync,js -for 2s -rounds 3",
		small: "-for 300ms",
	},
	{
		name: "recover", takes: 15 * time.Minute, table: recoverTable,
		args: "-scenarios recover -systems chorale,js,js-streams,kafka,kafka-subtrees -only recover " +
			"-messages 3000000 -for 6s -jvm-warm-up 15s -rounds 3",
		small: "-messages 50000 -for 300ms -jvm-warm-up 500ms",
	},
	{
		name: "large", takes: 5 * time.Minute, table: largeTable,
		args: "-scenarios large -systems chorale,postgres,kafka-subtrees -messages 16000000 " +
			fmt.Sprint("-link ", linkMegabits, " -jvm-warm-up 15s -rounds 3"),
		small: "-messages 200000 -jvm-warm-up 500ms",
	},
	{
		name: "services", takes: 5 * time.Minute, table: servicesTable,
		args:  "-scenarios services -systems chorale,postgres -messages 12000000 -for 15s -rounds 3",
		small: "-messages 300000 -scale 0.1 -for 1s",
	},
	{
		name: "busy", takes: time.Minute, table: busyTable,
		args:  "-scenarios catch-up,fan-out -systems chorale,nats -for 5s -rounds 1",
		small: "-scale 0.02 -for 500ms",
	},
	{
		name: "loads", takes: 4 * time.Minute, table: loadsTable,
		args:  "-scenarios entities -systems chorale,chorale-single,postgres -messages 1000000 -for 2s -rounds 3",
		small: "-messages 50000 -for 200ms",
	},
	{
		name: "failover", takes: 3 * time.Minute, table: failoverTable,
		args:  "-scenarios failover,silence -systems chorale,js-fsync,kafka-fsync -for 1s -rounds 3",
		small: "-for 300ms",
	},
	{
		name: "groups", takes: time.Minute, table: groupsTable,
		args:  "-scenarios groups -systems chorale,js-fsync -backlog 500000 -rounds 1",
		small: "-backlog 10000",
	},
	{
		name: "kafka", takes: 2 * time.Minute, table: kafkaCrowdTable,
		args:  "-scenarios crowd -systems chorale,kafka-accounts -only plain -messages 6000000 -jvm-warm-up 15s -rounds 3",
		small: "-messages 600000 -jvm-warm-up 500ms",
	},
	{name: "tip", takes: 10 * time.Second, table: tipTable, args: "-scenarios tip -rounds 1", small: "-scale 0.1"},
	{name: "split", takes: 20 * time.Second, table: splitTable, args: "-scenarios split -rounds 1", small: "-scale 0.02"},
}

func (p part) arguments(small bool) string {
	if small {
		return p.args + " " + p.small + " -rounds 1"
	}
	return p.args
}

// The blocks of text that don't belong to one part.
const (
	setupBlock   = "setup"
	summaryBlock = "summary"
)

// blocks returns the generated texts by name. A part's block has the part's name.
func (f figures) blocks() map[string]string {
	blocks := map[string]string{setupBlock: f.setup().String(), summaryBlock: f.summary()}
	for _, p := range parts {
		if r := f[p.name]; r != nil {
			blocks[p.name] = p.table(r) + "\n\n" + r.caption()
		}
	}
	return blocks
}

func (s setup) String() string {
	text := fmt.Sprintf("All figures are from commit %s, on one machine with %d cores. "+
		"The peers are NATS %s, PostgreSQL %s and Kafka %s.", s.Commit, s.Cores, s.NATS, s.Postgres, s.Kafka)
	if s.Small {
		text += " **This is only a test with -small: the figures mean nothing, and the sizes in the titles don't apply.**"
	}
	return text
}

func (r *record) caption() string {
	text := "One round"
	if r.Rounds > 1 {
		text = fmt.Sprintf("Medians of %d rounds", r.Rounds)
	}
	text += " of `make bench NAME=compare ARGS='" + r.Args + "'`."
	if r.Failure != "" {
		text += " **This part has FAILED, so some rounds may be missing.**"
	}
	return text
}

// value returns the median of a system, or NaN if it wasn't measured. r may be nil.
func (r *record) value(system, what string) float64 {
	if r != nil {
		if median, ok := r.Results.median(system, what); ok {
			return median
		}
	}
	return math.NaN()
}

// column is a system, and what the reader calls it.
type column struct{ system, title string }

var (
	choraleColumn    = column{"chorale", "Chorale"}
	threeNodesColumn = column{"chorale", "Chorale, three nodes"}
	oneNodeColumn    = column{"chorale-single", "Chorale, one node"}
	postgresColumn   = column{"postgres", "PostgreSQL, one server"}
	poolerColumn     = column{"pgbouncer", "PostgreSQL behind PgBouncer"}
	syncedColumn     = column{"js-fsync", "JetStream, synced"}
	defaultColumn    = column{"js", "JetStream, not synced"}
	batchColumn      = column{"js-batch", "JetStream, not synced, batch client"}
	oneStreamColumn  = column{"js", "JetStream, one stream"}
	streamsColumn    = column{"js-streams", "JetStream, a stream per subtree"}
	coreColumn       = column{"nats", "core NATS, which stores nothing"}

	kafkaSyncedColumn  = column{"kafka-fsync", "Kafka, one partition, synced"}
	onePartitionColumn = column{"kafka", "Kafka, one partition"}
	partitionsColumn   = column{"kafka-subtrees", "Kafka, a partition per subtree"}
	largeKafkaColumn   = column{"kafka-subtrees", "Kafka, a partition for this subtree"}
	accountsColumn     = column{"kafka-accounts", "Kafka, one broker, " + count(accountPartitions) + " partitions"}
)

// cells formats one result of several systems.
func (r *record) cells(what string, q quantity, columns ...column) []string {
	var values []float64
	for _, c := range columns {
		values = append(values, r.value(c.system, what))
	}
	return q.cells(values...)
}

// systemsTable has a column for each system, and a row for each result.
type systemsTable struct {
	markdownTable
	record  *record
	columns []column
}

func newSystemsTable(r *record, corner string, columns ...column) *systemsTable {
	titles := []string{corner}
	for _, c := range columns {
		titles = append(titles, c.title)
	}
	return &systemsTable{markdownTable{titles}, r, columns}
}

func (t *systemsTable) row(title, what string, q quantity) {
	t.add(title, t.record.cells(what, q, t.columns...)...)
}

// firstOnly adds a row for something that only the first system can do.
func (t *systemsTable) firstOnly(title, what string, q quantity) {
	t.add(title, t.record.cells(what, q, t.columns[0])...)
}

func crowdTable(r *record) string {
	limited := "on a disk with " + count(limitedReads) + " reads per second"
	t := newSystemsTable(r, "", column{"chorale", "Chorale, one node"}, postgresColumn)
	t.row("time until the last client is done, on this machine's disk", crowdTime, lowerWins(seconds))
	t.row("time until the last client is done, "+limited, limitedDisk+crowdTime, lowerWins(seconds))
	t.row("disk reads of the crowd, on the limited disk", limitedDisk+crowdReads, lowerWins(count))
	t.row("the crowd's messages that arrived and were verified", limitedDisk+crowdDelivered, noWinner(percent))
	t.spaceRows()

	secure := newSystemsTable(r, "time until the last client is done, with TLS and a token or password",
		column{"chorale", "Chorale, one node"}, postgresColumn, poolerColumn)
	for _, l := range []crowdLoad{openForOne, connectingForOne, openForTwenty, connectingForTwenty} {
		title, columns := l.title()+", and must connect first", secure.columns
		if !l.connecting {
			title, columns = l.title()+", on open connections", columns[:2]
		}
		secure.add(title, r.cells(l.label+crowdTime, lowerWins(seconds), columns...)...)
	}

	const picture = "![A bar chart of the times in the table above.](../img/crowd.svg)"
	return fmt.Sprintf("%s\n\n%s\n\n%s\n\nPgBouncer has the version %s.", t, picture, secure, r.Setup.PgBouncer)
}

func (l crowdLoad) title() string {
	each := "one account"
	if l.accounts > 1 {
		each = fmt.Sprint(l.accounts, " accounts")
	}
	return count(float64(l.clients)) + " clients recover " + each + " each"
}

// spaceRows adds the size of the crowd's history.
func (t *systemsTable) spaceRows() {
	t.row("messages in the history", crowdStored, noWinner(count))
	t.row("disk space that grows: data files, per message", crowdGrowing, lowerWins(byteSize))
	t.row("disk space that is bounded: write-ahead log, snapshots and metadata", crowdBounded, lowerWins(gigabytes))
}

// The results of both kinds of publishing, after a load's label.
const (
	publishRate       = ": messages/s"
	publishServersCPU = ": servers' CPU per message, µs"
	publishClientCPU  = ": client's CPU per message, µs"
)

func publishersTable(r *record) string {
	t := newSystemsTable(r, "", choraleColumn, syncedColumn, kafkaSyncedColumn)
	for _, load := range []struct {
		title, label string
		columns      []column
	}{
		{"Go, at full speed: ", inGoAtFullSpeed, t.columns},
		{"Go, " + count(steadyRate) + " messages per second: ", inGoAtSteadyRate, t.columns},
		{"Python, at full speed: ", inPythonAtFullSpeed, t.columns[:2]}, // the benchmark has no client of Kafka in Python
	} {
		row := func(title, what string, q quantity) {
			t.add(load.title+title, r.cells(load.label+what, q, load.columns...)...)
		}

		if load.label != inGoAtSteadyRate {
			row("messages per second", publishRate, higherWins(rounded))
		}
		row("median delay", ": p50, ms", lowerWins(milliseconds))
		row("99th percentile of the delay", ": p99, ms", lowerWins(milliseconds))
		row("CPU time of the servers per message", publishServersCPU, lowerWins(microseconds))
		row("CPU time of the publishers per message", publishClientCPU, lowerWins(microseconds))
	}
	return t.String()
}

// lastingTable leaves out a load that -only has skipped.
func lastingTable(r *record) string {
	t := newSystemsTable(r, "", choraleColumn, syncedColumn, batchColumn, kafkaSyncedColumn)
	for _, load := range publishLoads {
		if r.Failure == "" && r.Results.row(load.label+publishRate) == nil {
			continue
		}
		row := func(title, what string, q quantity) { t.row(load.title+": "+title, load.label+what, q) }

		row("messages per second", publishRate, higherWins(rounded))
		row("CPU time of the servers per message", publishServersCPU, lowerWins(microseconds))
		row("bytes that a node writes per byte of payload", ": bytes per payload byte", lowerWins(rounded))
		row("peak memory of the largest node", ": peak memory of a node, MiB", lowerWins(mebibytes))
	}
	return t.String()
}

func liveTable(r *record) string {
	t := newSystemsTable(r, "", choraleColumn, syncedColumn, defaultColumn)
	t.row("one message at a time: median time to the acknowledgement", "one at a time: p50, ms", lowerWins(milliseconds))
	for _, rate := range liveRates {
		title, label := count(float64(rate))+" messages per second: ", fmt.Sprintf("deliver %d/s live: ", rate)
		t.row(title+"median delay", label+"p50, ms", lowerWins(milliseconds))
		t.row(title+"99th percentile of the delay", label+"p99, ms", lowerWins(milliseconds))
		t.row(title+"cores that the three nodes use", label+"server cores", lowerWins(rounded))
	}
	return t.String()
}

func recoverTable(r *record) string {
	t := newSystemsTable(r, "time to read",
		choraleColumn, oneStreamColumn, onePartitionColumn, streamsColumn, partitionsColumn)
	// Separate streams or partitions can't deliver all messages in order.
	t.add("all messages", r.cells("recover all: s", lowerWins(seconds), t.columns[:3]...)...)
	t.row("one subtree with about 1 % of the messages", "recover 1 %: s", lowerWins(seconds))
	t.row("one topic with about 0.01 % of the messages", "recover 0.01 %: s", lowerWins(seconds))
	t.row("the 32 largest subtrees, by 32 clients at once", "recover 32 subtrees at once: s", lowerWins(seconds))
	return t.String()
}

// limitedLink is the speed of the limited link, in words.
var limitedLink = fmt.Sprint(linkMegabits/1000, " Gbit/s")

func largeTable(r *record) string {
	t := newSystemsTable(r, "", column{"chorale", "Chorale, one node"}, postgresColumn, largeKafkaColumn)
	for _, reader := range largeReaders {
		columns := t.columns
		if reader != readerInGo {
			columns = columns[:2] // the benchmark has no client of Kafka in Python
		}
		row := func(title, what string, format func(float64) string) {
			t.add(reader.title+": "+title, r.cells(reader.label()+what, lowerWins(format), columns...)...)
		}

		row("time on "+limitedLink, largeLinkTime, seconds)
		row("time on loopback", largeTime, seconds)
		row("bytes on the wire per message", largeBytes, byteSize)
		row("CPU time of the server per message", largeServerCPU, microseconds)
		row("CPU time of the client per message", largeClientCPU, microseconds)
	}
	t.row("messages that each client read and verified", largeMessages, noWinner(count))
	return t.String()
}

func servicesTable(r *record) string {
	var tables []string
	for _, c := range serviceCrowds {
		corner := fmt.Sprintf("%d services read %s, at %s messages per second each",
			c.clients, c.reads, count(float64(c.speed)))
		t := newSystemsTable(r, corner, column{"chorale", "Chorale, one node"}, postgresColumn)
		t.row("messages per second, together", c.label()+servicesRate, higherWins(rounded))
		t.row("share of the time that the median service waits", c.label()+servicesWaiting, lowerWins(percent))
		t.row("time until the last service has its first message", c.label()+servicesFirstMessage, lowerWins(seconds))
		t.row("CPU time of the server per handled message", c.label()+servicesCPU, lowerWins(microseconds))
		t.row("memory of the server, without page cache and shared buffers", c.label()+servicesMemory, lowerWins(mebibytes))
		tables = append(tables, t.String())
	}
	return strings.Join(tables, "\n\n")
}

func busyTable(r *record) string {
	t := newSystemsTable(r, "", choraleColumn, coreColumn)
	for _, shape := range []string{"catch-up", "fan-out"} {
		title, label := "`"+shape+"`: ", shape+": "
		t.row(title+"subscribers", label+"clients", noWinner(count))
		t.row(title+"messages published per second", label+"published per second", noWinner(count))
		t.row(title+"median delay", label+"median delay, ms", lowerWins(milliseconds))
		t.row(title+"CPU time of the server per delivery", label+"server's CPU per delivery, µs", lowerWins(microseconds))
		t.row(title+"deliveries that arrived in time", label+"delivered, %", noWinner(percent))
	}
	return t.String()
}

func loadsTable(r *record) string {
	t := newSystemsTable(r, "operations per second", threeNodesColumn, oneNodeColumn, postgresColumn)
	t.row("load an order", "load: per second", higherWins(rounded))
	t.row("load an order, with TLS and a token or password", withTLS+"load: per second", higherWins(rounded))
	t.row("load an order, with only one worker", "load with one worker: per second", higherWins(rounded))
	t.firstOnly("load an order from a follower", "load from a follower: per second", higherWins(rounded))
	t.firstOnly("load an order over HTTP instead of gRPC", "load over HTTP: per second", higherWins(rounded))
	t.row("read the last message of an order", "last message: per second", higherWins(rounded))
	t.row("load an order, and append with the expected version", "load, then append: per second", higherWins(rounded))
	return t.String()
}

const leaderKilled = "leader killed: s to the next acknowledgement"

func failoverTable(r *record) string {
	t := newSystemsTable(r, "time until the next acknowledgement", choraleColumn, syncedColumn, kafkaSyncedColumn)
	t.row("the leader is killed", leaderKilled, lowerWins(seconds))
	for _, node := range []string{"the leader", "a follower"} { // Kafka takes no part in the scenario silence
		t.add("the leader is silent, and the publisher was connected to "+node,
			r.cells("leader silent: client of "+node+", s", lowerWins(seconds), t.columns[:2]...)...)
	}
	return t.String()
}

func groupsTable(r *record) string {
	t := newSystemsTable(r, "messages per second", choraleColumn, syncedColumn)
	t.row("one consumer", "one consumer: messages/s", higherWins(rounded))
	t.firstOnly("one consumer with 32 slots", "one consumer with 32 slots: messages/s", higherWins(rounded))
	for _, job := range []string{
		"four consumers, in order per topic", "four consumers, in any order", "consume, transform, publish",
	} {
		t.row(job, job+": messages/s", higherWins(rounded))
	}
	return t.String()
}

func kafkaCrowdTable(r *record) string {
	t := newSystemsTable(r, "1,000 clients recover one account each",
		column{"chorale", "Chorale, one node"}, accountsColumn)
	t.row("time until the last client is done", crowdTime, lowerWins(seconds))
	t.row("the crowd's messages that arrived and were verified", crowdDelivered, noWinner(percent))
	t.spaceRows()
	return t.String()
}

func splitTable(r *record) string {
	number := func(what string) string { return cell(count, r.value("chorale", what)) }
	size := func(what string) string { return cell(byteSize, r.value("chorale", what)) }

	t := markdownTable{{"split", "stores", "erasing one topic rewrites"}}
	for _, label := range splitLabels {
		t.add(label, number(label+": stores"), size(label+": rewritten, bytes"))
	}
	return fmt.Sprintf("%s\n\nThe sample has %s topics and %s. "+
		"A reader of one topic decodes %s of other topics with Chorale's split, and %s with none.",
		t, number("sample: topics"), size("sample: bytes"),
		size("mean waste, bytes: adaptive"), size("mean waste, bytes: no split"))
}

func tipTable(r *record) string {
	t := markdownTable{{"share of the messages that the client wants", "linear pass", "indexes"}}
	for _, share := range []float64{0.001, 0.01, 0.1, 1} {
		value := func(what string) float64 { return r.value("chorale", tipLabel(share)+": "+what) }
		t.add(percent(100*share), lowerWins(nanoseconds).cells(value("linear pass, ns"), value("indexes, ns"))...)
	}
	return t.String()
}
