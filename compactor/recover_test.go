package compactor

import (
	"fmt"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments"

	"github.com/cockroachdb/datadriven"
)

// TestGoldenRecovery shows what compaction changes for a reader. The commands are:
//
//	segment                 writes a segment; each line has the topic and the payload size of a message
//	compact stores=N        merges all files, with the adaptive split
//	compact cuts=(A,B)      merges all files into stores that begin at these topics
//	recover                 reads each line's filter, and compares the records with those that were written
func TestGoldenRecovery(t *testing.T) {
	h := newHistory(t, 1)
	datadriven.RunTest(t, "testdata/recover", func(t *testing.T, d *datadriven.TestData) string {
		switch d.Cmd {
		case "segment":
			for line := range strings.Lines(d.Input) {
				v := parseVolumes(t, line)[0]
				h.append(v.Topic, make([]byte, v.Bytes), 0)
			}
			h.cut()
			return h.showFiles()

		case "compact":
			stores := 1
			d.MaybeScanArgs(t, "stores", &stores)
			job := h.plan(0, len(h.log.Manifest().Ranges()), stores)
			if cuts, ok := d.Arg("cuts"); ok {
				job.Cuts = cuts.Vals
			}
			h.install(segments.Edit{Remove: job.Inputs, Add: h.build(job)})
			return h.showFiles()

		case "recover":
			var out strings.Builder
			for filter := range strings.FieldsSeq(d.Input) {
				got, want := h.read(filter, 0)
				must.Equal(t, got, want)
				fmt.Fprintf(&out, "%s: seqs %v, opens %d of the files\n", filter, got, h.filesOpened(filter))
			}
			return out.String()
		}
		return "unknown command"
	})
}

func (h *history) showFiles() string {
	var out strings.Builder
	for _, f := range h.log.Manifest().Files {
		fmt.Fprintf(&out, "%d of the seqs %d-%d: %s to %s\n", f.Messages, f.First, f.Last, f.FirstTopic, f.LastTopic)
	}
	return out.String()
}

// filesOpened returns how many files a reader of the whole history needs.
func (h *history) filesOpened(filter string) (n int) {
	selection := topic.NewSelection(h.topics, must.Get(topic.ParseFilters(filter)))
	must.OK(h.t, h.log.Explain(selection, segments.TrimPoints{}, 0, h.log.End(), func(p segments.Plan) error {
		n += p.Asked
		return nil
	}))
	return n
}
