package tipbench

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func options() Options {
	return Options{
		RingBytes: 1 << 20, MessageBytes: []int{128}, Partitions: []int{20}, Topics: 3, Readers: []int{1, 3},
		Selectivities: []float64{0.0167, 0.1, 1}, Rounds: 2, Seed: 7, Progress: noProgress,
	}
}

// TestRun checks the JSON form of the report, and that the same options choose the same messages.
func TestRun(t *testing.T) {
	r, err := Run(t.Context(), options())
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Scenarios) != 6 || len(r.Skipped) != 0 {
		t.Fatalf("%d scenarios, skipped %v", len(r.Scenarios), r.Skipped)
	}
	for _, s := range r.Scenarios {
		if s.Delivered == 0 || s.LinearCPU <= 0 || s.IndexCPU <= 0 || s.Ratio <= 0 {
			t.Errorf("unexpected result: %+v", s)
		}
	}
	if all := r.Scenarios[2]; all.Delivered != all.Memory.Messages {
		t.Errorf("everything is %d messages, delivered were %d", all.Memory.Messages, all.Delivered)
	}
	out, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{
		"scenarios", "selectivity", "message_bytes", "partitions", "readers", "linear_cpu_ns_per_message",
		"index_cpu_ns_per_message", "ratio",
	} {
		if !strings.Contains(string(out), `"`+key+`"`) {
			t.Errorf("the JSON has no %q", key)
		}
	}
	again, err := Run(t.Context(), options())
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range again.Scenarios {
		if s.Delivered != r.Scenarios[i].Delivered || s.Scenario != r.Scenarios[i].Scenario {
			t.Errorf("repeated: %+v, was %+v", s, r.Scenarios[i])
		}
	}
}

func TestData(t *testing.T) {
	o := options()
	o.Data = filepath.Join(t.TempDir(), "stream.tsv")
	o.Selectivities = []float64{0.001, 1}
	o.Readers = []int{1}
	if _, err := Run(t.Context(), o); err == nil {
		t.Error("a missing file is no error")
	}
	if err := os.WriteFile(o.Data, []byte(strings.Repeat("1\ta/b/c\t100\tx\n1\ta/b/d\t20\ty\n2\te/f\t0\t\n", 500)),
		0o600); err != nil {
		t.Fatal(err)
	}
	r, err := Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Scenarios) != 1 || len(r.Skipped) != 1 || r.Scenarios[0].Delivered != 1500 || r.Scenarios[0].Partitions != 2 {
		t.Errorf("unexpected: %+v", r)
	}
}

func TestBadOptions(t *testing.T) {
	for _, change := range []func(*Options){
		func(o *Options) { o.RingBytes = 1 }, func(o *Options) { o.MessageBytes = []int{-1} },
		func(o *Options) { o.Selectivities = []float64{0} },
		func(o *Options) { o.Readers = []int{1 << 21} }, func(o *Options) { o.Rounds = 0 },
	} {
		o := options()
		change(&o)
		if _, err := Run(t.Context(), o); err == nil {
			t.Errorf("%+v is accepted", o)
		}
	}
}
