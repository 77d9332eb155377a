package main

import (
	"fmt"
	"strings"
)

// This file makes the README's table. It has the same rows, whoever wins them: some for recovery, which Chorale is
// built for, and some for the work at which its design is weakest.

// summaryRow is a row of the README's table.
type summaryRow struct {
	part  string // that has measured it
	title string
	cells []string
}

func (f figures) summary() string {
	t := markdownTable{{"", "nodes", "Chorale", "peers"}}
	for _, row := range f.summaryRows() {
		t.add(row.title, row.cells...)
	}
	return t.String() + "\n\n" + f.setup().String()
}

// linked lets the words in brackets link to a section of benchmarks.md.
func linked(title, section string) string {
	return strings.Replace(title, "]", "]("+benchmarksPage+"#"+section+")", 1)
}

func (f figures) summaryRows() []summaryRow {
	rows := []summaryRow{f.crowdRow()}
	// The first column is Chorale's.
	row := func(title, section, nodes, part, what string, q quantity, columns ...column) {
		cells := f[part].cells(what, q, columns...)
		var peers []string
		for i := 1; i < len(columns); i++ {
			peers = append(peers, columns[i].title+": "+cells[i])
		}
		rows = append(rows, summaryRow{part, linked(title, section), []string{nodes, cells[0], strings.Join(peers, "<br>")}})
	}

	row("[one client recovers] a subtree with 1 % of 3 million messages", "recovery-of-subtrees", "3",
		"recover", "recover 1 %: s", lowerWins(seconds),
		choraleColumn, oneStreamColumn, streamsColumn, onePartitionColumn, partitionsColumn)
	row("[one client recovers] a subtree of 4 million JSON messages, in Go, with TLS on "+limitedLink,
		"one-large-recovery", "1", "large", readerInGo.label()+largeLinkTime, lowerWins(seconds),
		choraleColumn, column{"postgres", "PostgreSQL, an index for this query"}, largeKafkaColumn)
	row("[load] one entity, by reading its topic of five messages: loads per second", "loads", "3",
		"loads", "load: per second", higherWins(rounded), threeNodesColumn, postgresColumn)
	row("[the leader is killed]: time until the next acknowledgement", "failover", "3",
		"failover", leaderKilled, lowerWins(seconds), choraleColumn, syncedColumn, kafkaSyncedColumn)
	row("[100 publishers] wait for each of their messages, with TLS: messages per second", "single-messages", "3",
		"publishers", inGoAtFullSpeed+publishRate, higherWins(rounded), choraleColumn, syncedColumn, kafkaSyncedColumn)
	row("[one publisher] sends 1 KiB of JSON, until Chorale has merged twice, or for 5 s to a peer: messages per second",
		"a-lasting-bulk-load", "3", "lasting", "publish JSON"+publishRate, higherWins(rounded),
		choraleColumn, syncedColumn, batchColumn, kafkaSyncedColumn)
	return rows
}

// crowdRow has a line for each of three conditions, because they decide who wins.
func (f figures) crowdRow() summaryRow {
	var ours, theirs []string
	for _, c := range []struct {
		condition, label string
		columns          []column
	}{
		{"slow disk", limitedDisk, []column{choraleColumn, postgresColumn}},
		{"fast disk, TLS", openForOne.label, []column{choraleColumn, postgresColumn}},
		{"with new TLS connections", connectingForOne.label, []column{choraleColumn, postgresColumn, poolerColumn}},
	} {
		cells := f["crowd"].cells(c.label+crowdTime, lowerWins(seconds), c.columns...)
		ours = append(ours, c.condition+": "+cells[0])
		theirs = append(theirs, "PostgreSQL, "+c.condition+": "+strings.Join(cells[1:], ", or behind PgBouncer "))
	}

	stored := cell(millions, f["crowd"].value("chorale", crowdStored))
	title := linked(fmt.Sprintf("[1,000 clients recover] one account each, from %s messages", stored),
		"recovery-of-a-crowd")
	return summaryRow{"crowd", title, []string{"1", strings.Join(ours, "<br>"), strings.Join(theirs, "<br>")}}
}
