package layout

import (
	"iter"

	"chorale/internal/message"
)

// This file recreates the article's example, so that `chorale split` can show its waste without a cluster. The command
// writes the messages of Generate into real files, and measures those. A Volume is a topic with its size in bytes.

// ArticleTree is the example of the article about Aria, in tree order. The article gives the three largest sizes, and
// says that small topics fill three more stores. The names and the other sizes are ours.
var ArticleTree = []Volume{
	{"app/equities/orders/cancelled", 400_000},
	{"app/equities/orders/created", 2_500_000},
	{ArticleExample, 10_000_000},
	{"app/options/orders/cancelled", 28_500_000},
	{"app/options/orders/created", 2_720_000_000},
	{"app/options/quotes/expired", 800_000},
	{"app/options/quotes/sent", 1_200_000},
	{"app/rates/curves/reset", 300_000},
	{"app/rates/curves/updated", 1_100_000},
}

const (
	// ArticleExample is the topic whose reader the article discusses.
	ArticleExample = "app/options/orders/amended"
	// ArticleStores is the number of stores for ArticleTree, if topics with the same first three levels share a store.
	ArticleStores = 4

	// generatedBytes is the size of a generated record. It divides all sizes of ArticleTree.
	generatedBytes = 1000
)

// ArticleNotes tells the user which parts of the article's tree are assumed.
var ArticleNotes = []string{
	"The sizes 2.72 GB, 28.5 MB and 10 MB are from the article about Aria, the system whose design Chorale follows.",
	"Aria reads whole stores, so its reader of a topic wastes as much as Chorale's erasure of that topic rewrites.",
	"We assumed the names, the six small topics, and evenly mixed messages of 1 kB.",
	"Aria bundles all small topics, but Chorale bundles only neighbours.",
}

// Generate yields the topics and messages of a stream that has the given volumes. Each topic is spread evenly over the
// stream. The payloads are zeros, which keeps the files small. That doesn't affect the waste, because blocks are formed
// before they are compressed.
func Generate(volumes []Volume) iter.Seq2[string, message.Draft] {
	overhead := len(message.NewRecord(message.Draft{}, 0, 0, 0, 0))
	draft := message.Draft{Payload: make([]byte, generatedBytes-overhead)}

	var rounds uint64
	for _, v := range volumes {
		rounds = max(rounds, v.Bytes/generatedBytes)
	}

	return func(yield func(string, message.Draft) bool) {
		sent := make([]uint64, len(volumes))
		for round := uint64(1); round <= rounds; round++ {
			for i, v := range volumes {
				due := v.Bytes / generatedBytes * round / rounds
				if sent[i] == due {
					continue
				}

				sent[i]++
				if !yield(v.Topic, draft) {
					return
				}
			}
		}
	}
}
