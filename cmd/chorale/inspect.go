package main

import (
	"errors"
	"io/fs"
	"path/filepath"

	"chorale/cmd/internal/cli"
	"chorale/internal/disk"
	"chorale/segments/format"

	"github.com/spf13/cobra"
)

const inspectLong = `Read a node's data files in full, check them, and print what they contain. The command
verifies checksums, and checks that no message is missing and that the indexes match the messages.

The exit code is 1 if a file is damaged. You can inspect the files of a running node.`

func newInspectCmd() *cobra.Command {
	var asJSON, topics bool
	cmd := &cobra.Command{
		Use:     "inspect FILE...",
		Short:   "Check data files and show what they contain",
		Long:    inspectLong,
		Example: "  chorale inspect chorale-data/segments/*.seg --topics",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, files []string) error {
			var all error
			for _, name := range files {
				dir, base := filepath.Split(filepath.Clean(name))
				err := format.Inspect(disk.OS(filepath.Clean(dir)), base, cmd.OutOrStdout(), asJSON, topics)
				if errors.Is(err, fs.ErrNotExist) {
					return &cli.UsageError{Err: err}
				}
				all = errors.Join(all, err)
			}
			return all
		},
	}

	cmd.Flags().BoolVar(&asJSON, "json", false, "print a JSON object")
	cmd.Flags().BoolVar(&topics, "topics", false, "also list the topics")
	return cmd
}
