package bench

import (
	"chorale/cmd/bench/tipbench"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const tipLong = `Fill a tip, the buffer with the newest messages, and recover from it in three ways:

  linear  reads all messages
  merge   always uses the partition indexes
  index   chooses between linear and merge, as a node does

Some flags take a list of values. The command measures every combination of these values.`

func newTipCmd() *cobra.Command {
	o := tipbench.Options{}
	size := cli.Size(256 << 20)
	cmd := &cobra.Command{
		Use:   "tip",
		Short: "Measure recovery from memory, without a cluster",
		Long:  tipLong,
		Example: `  chorale bench tip --partitions 1000,10000
  chorale bench tip --data stream.tsv.zst --message-bytes 1024 --selectivity 0.01,0.1
  chorale bench tip --readers 1,32 --json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "scenarios")
			o.RingBytes = int64(size)
			o.Progress = bar.SetOf
			r, err := tipbench.Run(cmd.Context(), o)
			return finish(cmd, bar, r, err)
		},
	}

	f := cmd.Flags()
	f.Var(&size, "ring", "size of the tip")
	f.IntSliceVar(&o.MessageBytes, "message-bytes", []int{128}, "payload size; with --data, pad payloads up to this size")
	f.IntSliceVar(&o.Partitions, "partitions", []int{1000}, "number of topic partitions")
	f.IntVar(&o.Topics, "topics", 1, "topics per partition")
	f.IntSliceVar(&o.Readers, "readers", []int{1}, "number of readers, each with its own filters")
	f.Float64SliceVar(&o.Selectivities, "selectivity", []float64{0.001, 0.01, 0.1, 1},
		"`share` of all messages that a reader wants")
	f.Lookup("selectivity").DefValue = "0.001,0.01,0.1,1" // without trailing zeros
	f.StringVar(&o.Data, "data", "", "fill the tip with the sample stream in this `file`")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for random choices")
	f.IntVar(&o.Rounds, "rounds", 5, "number of measurements; results are medians")
	return cmd
}

const mergeLong = `Merge the entries of many partition indexes into one sorted sequence, which is one step of a
recovery from memory. The command compares a heap with the radix sort that Chorale uses.`

func newMergeCmd() *cobra.Command {
	o := tipbench.MergeOptions{}
	cmd := &cobra.Command{
		Use:   "merge",
		Short: "Compare ways to merge partition indexes",
		Long:  mergeLong,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			bar := cli.NewProgress(cmd.ErrOrStderr(), 0, "steps")
			o.Progress = bar.SetOf
			r, err := tipbench.RunMerge(cmd.Context(), o)
			return finish(cmd, bar, r, err)
		},
	}

	f := cmd.Flags()
	f.IntSliceVar(&o.Sources, "sources", []int{1, 4, 16, 64, 256, 1024, 4096, 10_000}, "numbers of indexes to merge")
	f.IntVar(&o.Messages, "messages", 200_000, "number of entries in all indexes")
	f.Float64Var(&o.Density, "density", 0.1, "`fraction` of the tip's messages that are in the indexes")
	f.IntVar(&o.Rounds, "rounds", 5, "number of measurements; results are medians")
	f.Uint64Var(&o.Seed, "seed", 1, "seed for random choices")
	return cmd
}
