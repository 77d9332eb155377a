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
		name: "burst", takes: 2 * time.Minute, table: publishTable,
		args:  "-scenarios publish -systems chorale,js-fsync,js-batch -warm-up 300 -for 3s -rounds 1",
		small: "-for 300ms -warm-up 5",
	},
	{
		name: "lasting", takes: 25 * time.Minute, table: publishTable,
		args:  "-scenarios publish -systems chorale,js-fsync,js-batch -warm-up 0 -for 45s -rounds 3",
		small: "-for 600ms",
	},
	{
		name: "live", takes: 3 * time.Minute, table: liveTable,
		args:  "-scenarios live -systems chorale,js-fsync,js -for 2s -rounds 3",
		small: "-for 300ms",
	},
	{
		name: "recover", takes: 8 * time.Minute, table: recoverTable,
		args:  "-scenarios recover -systems chorale,js,js-streams -only recover -messages 3000000 -for 6s -rounds 3",
		small: "-messages 50000 -for 300ms",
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
		name: "failover", takes: 80 * time.Second, table: failoverTable,
		args:  "-scenarios failover,silence -systems chorale,js-fsync -for 1s -rounds 3",
		small: "-for 300ms",
	},
	{
		name: "groups", takes: time.Minute, table: groupsTable,
		args:  "-scenarios groups -systems chorale,js-fsync -backlog 500000 -rounds 1",
		small: "-backlog 10000",
	},
	{
		name: "kafka", takes: 11 * time.Minute, table: kafkaTables,
		args: "-scenarios publish,recover,failover,crowd " +
			"-systems chorale,kafka-fsync,kafka,kafka-subtrees,kafka-accounts -only 128,1024,JSON,recover,plain " +
			"-for 5s -messages 2000000 -crowd-messages 6000000 -jvm-warm-up 15s -rounds 3",
		small: "-for 300ms -warm-up 5 -messages 50000 -crowd-messages 600000 -jvm-warm-up 500ms",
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

// The text of the setup begins with one of these. The second is for pages that have a part from another commit.
const (
	allFromOneCommit  = "All figures are from commit"
	mostFromOneCommit = "Unless they name another commit, the figures are from commit"
)

func (s setup) String() string {
	text := fmt.Sprintf(allFromOneCommit+" %s, on one machine with %d cores. "+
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

func publishTable(r *record) string {
	t := newSystemsTable(r, "", choraleColumn, syncedColumn, batchColumn)
	for _, load := range publishLoads {
		title, label := load.title+": ", load.label+": "
		t.row(title+"messages per second", label+"messages/s", higherWins(rounded))
		t.row(title+"bytes that a node writes per byte of payload", label+"bytes per payload byte", lowerWins(rounded))
		t.row(title+"peak memory of the largest node", label+"peak memory of a node, MiB", lowerWins(mebibytes))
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

func recoverTable(r *record) string { return recoveriesBeside(r, oneStreamColumn, streamsColumn) }

// recoveriesBeside compares Chorale with a peer that keeps all messages together, and with one that divides them.
func recoveriesBeside(r *record, together, divided column) string {
	t := newSystemsTable(r, "time to read", choraleColumn, together, divided)
	// Separate streams or partitions can't deliver all messages in order.
	t.add("all messages", r.cells("recover all: s", lowerWins(seconds), choraleColumn, together)...)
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
	return fmt.Sprintf("%s\n\nKafka has the version %s.", t, r.Setup.Kafka)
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

func failoverTable(r *record) string {
	t := newSystemsTable(r, "time until the next acknowledgement", choraleColumn, syncedColumn)
	t.row("the leader is killed", "leader killed: s to the next acknowledgement", lowerWins(seconds))
	t.row("the leader is silent, and the publisher was connected to the leader",
		"leader silent: client of the leader, s", lowerWins(seconds))
	t.row("the leader is silent, and the publisher was connected to a follower",
		"leader silent: client of a follower, s", lowerWins(seconds))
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

// kafkaTables has a table for each set of systems.
func kafkaTables(r *record) string {
	writes := newSystemsTable(r, "publishing to three nodes", choraleColumn, kafkaSyncedColumn)
	for _, load := range publishLoads {
		title, label := load.title+": ", load.label+": "
		writes.row(title+"messages per second", label+"messages/s", higherWins(rounded))
		writes.row(title+"CPU time of the servers per message", label+"servers' CPU per message, µs",
			lowerWins(microseconds))
		writes.row(title+"CPU time of the publisher per message", label+"client's CPU per message, µs",
			lowerWins(microseconds))
		writes.row(title+"bytes that a node writes per byte of payload", label+"bytes per payload byte", lowerWins(rounded))
	}
	writes.row("peak memory of the largest node, at 1 KiB", "publish 1024 B: peak memory of a node, MiB",
		lowerWins(mebibytes))
	writes.row("time until the next acknowledgement, after the leader is killed",
		"leader killed: s to the next acknowledgement", lowerWins(seconds))

	crowd := newSystemsTable(r, "1,000 clients recover one account each",
		column{"chorale", "Chorale, one node"}, accountsColumn)
	crowd.row("time until the last client is done", crowdTime, lowerWins(seconds))
	crowd.row("the crowd's messages that arrived and were verified", crowdDelivered, noWinner(percent))
	crowd.spaceRows()

	recoveries := recoveriesBeside(r, onePartitionColumn, partitionsColumn)
	return fmt.Sprintf("%s\n\n%s\n\n%s\n\nKafka has the version %s.", writes, recoveries, crowd, r.Setup.Kafka)
}

func splitTable(r *record) string {
	t := markdownTable{{"the reader decodes", "split", "stores", "waste of all readers together", "waste of the worst"}}
	for i, titles := range [][2]string{ // in the order of splitLabels
		{"whole stores", "by three levels"},
		{"whole stores", "adaptive, with as many stores as three levels make"},
		{"whole stores", "adaptive, with as many stores as a node makes"},
		{"only blocks with its topic", "adaptive, with as many stores as a node makes"},
		{"only blocks with its topic", "none"},
	} {
		value := func(what string) float64 { return r.value("chorale", splitLabels[i]+": "+what) }
		t.add(titles[0], titles[1], cell(count, value("stores")),
			cell(byteSize, value("sum of waste, bytes")), cell(byteSize, value("most waste, bytes")))
	}
	return fmt.Sprintf("%s\n\nThe sample has %s topics and %s before compression.", t,
		cell(count, r.value("chorale", "sample: topics")), cell(byteSize, r.value("chorale", "sample: bytes")))
}

func tipTable(r *record) string {
	t := markdownTable{{"share of the messages that the client wants", "linear pass", "indexes"}}
	for _, share := range []float64{0.001, 0.01, 0.1, 1} {
		value := func(what string) float64 { return r.value("chorale", tipLabel(share)+": "+what) }
		t.add(percent(100*share), lowerWins(nanoseconds).cells(value("linear pass, ns"), value("indexes, ns"))...)
	}
	return t.String()
}

// summary returns the README's table.
func (f figures) summary() string {
	t := markdownTable{{"", "nodes", "Chorale", "peers"}}
	for _, row := range f.summaryRows() {
		t.add(row.title, row.cells...)
	}
	return t.String() + "\n\n" + f.setup().String()
}

// summaryRow is a row of the README's table.
type summaryRow struct {
	part  string // that has measured it
	title string
	cells []string
}

// summaryRows returns the same rows, whoever wins them: some for recovery, which Chorale is built for, and some for the
// work at which its design is weakest. The README says that each figure is the median of three rounds.
func (f figures) summaryRows() (rows []summaryRow) {
	// A title links to its section with the words in brackets. The first column is Chorale's.
	row := func(title, section, nodes, part, what string, q quantity, columns ...column) {
		cells := f[part].cells(what, q, columns...)
		var peers []string
		for i := 1; i < len(columns); i++ {
			peers = append(peers, columns[i].title+": "+cells[i])
		}
		title = strings.Replace(title, "]", "]("+benchmarksPage+"#"+section+")", 1)
		rows = append(rows, summaryRow{part, title, []string{nodes, cells[0], strings.Join(peers, "<br>")}})
	}

	row("[one client recovers] a subtree with 1 % of 3 million messages", "recovery-of-subtrees", "3",
		"recover", "recover 1 %: s", lowerWins(seconds), choraleColumn, oneStreamColumn, streamsColumn)
	row("[32 clients recover] one large subtree each, from the same messages", "recovery-of-subtrees", "3",
		"recover", "recover 32 subtrees at once: s", lowerWins(seconds), choraleColumn, oneStreamColumn, streamsColumn)

	stored := cell(millions, f["crowd"].value("chorale", crowdStored))
	partitioned := column{"postgres", "PostgreSQL, a partition per day"}
	row("[1,000 clients recover] one account each, from "+stored+" messages on a disk with "+count(limitedReads)+
		" reads per second", "recovery-of-a-crowd", "1",
		"crowd", limitedDisk+crowdTime, lowerWins(seconds), choraleColumn, partitioned)
	row("the same [on a disk without that limit]", "recovery-of-a-crowd", "1",
		"crowd", crowdTime, lowerWins(seconds), choraleColumn, partitioned)
	row("the same [with TLS and a token or password]", "recovery-of-a-crowd", "1",
		"crowd", withTLS+crowdTime, lowerWins(seconds), choraleColumn, partitioned)
	for _, l := range []crowdLoad{connectingForOne, connectingForTwenty} {
		row(l.title()+", and [must connect first], with TLS", "recovery-of-a-crowd", "1",
			"crowd", l.label+crowdTime, lowerWins(seconds), choraleColumn, partitioned, poolerColumn)
	}

	indexed := column{"postgres", "PostgreSQL, an index for this query"}
	row("[one client recovers] a subtree of 4 million JSON messages, in Go, with TLS on "+limitedLink,
		"one-large-recovery", "1",
		"large", readerInGo.label()+largeLinkTime, lowerWins(seconds), choraleColumn, indexed, largeKafkaColumn)
	row("[the server's CPU time] per message of that recovery", "one-large-recovery", "1",
		"large", readerInGo.label()+largeServerCPU, lowerWins(microseconds), choraleColumn, indexed, largeKafkaColumn)
	row("[40 services recover] a long history at once, and each can handle 20,000 messages per second: their total rate",
		"many-large-recoveries", "1",
		"services", readersOfAll.label()+servicesRate, higherWins(rounded), choraleColumn, indexed)

	row("[publish] messages of 1 KiB under a lasting load, per second", "publishing", "3",
		"lasting", "publish 1024 B: messages/s", higherWins(rounded), choraleColumn, syncedColumn, batchColumn)
	row("[deliver live] at 5,000 messages per second, median delay", "live-delivery", "3",
		"live", "deliver 5000/s live: p50, ms", lowerWins(milliseconds), choraleColumn, syncedColumn, defaultColumn)
	row("[load] one entity, by reading its topic of five messages: loads per second", "loads", "3",
		"loads", "load: per second", higherWins(rounded), threeNodesColumn, postgresColumn)

	row("[beside Kafka]: publish messages of 1 KiB of JSON in a burst, per second", "kafka", "3",
		"kafka", "publish JSON: messages/s", higherWins(rounded), choraleColumn, kafkaSyncedColumn)
	stored = cell(millions, f["kafka"].value("chorale", crowdStored))
	row("[beside Kafka]: 1,000 clients recover one account each, from "+stored+" messages", "kafka", "1",
		"kafka", crowdTime, lowerWins(seconds), choraleColumn, accountsColumn)
	return rows
}
