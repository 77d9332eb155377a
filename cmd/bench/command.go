// Package bench is the command "chorale bench": load tests of a running cluster, and benchmarks of
// recovery from memory.
package bench

import "github.com/spf13/cobra"

const benchLong = `The commands "publish", "subscribe", "recover" and "crowd" test a running cluster. The commands
"tip" and "merge" measure recovery from memory on this machine.`

// NewCommand returns `chorale bench`.
func NewCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "bench", Short: "Measure the speed of a cluster or of this machine", Long: benchLong}
	cmd.AddCommand(newPublishCmd(), newSubscribeCmd(), newRecoverCmd(), newCrowdCmd(), newTipCmd(), newMergeCmd())
	for _, sub := range cmd.Commands() {
		sub.Flags().Bool("json", false, "print JSON")
	}
	return cmd
}
