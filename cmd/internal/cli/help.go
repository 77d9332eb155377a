package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file divides the flags in a command's help into sections. The help also defines what stays compatible: a command
// or a flag is promised to later versions unless it is marked as experimental here.

// The titles of the sections in which the help lists flags. The frozen lists of jepsen/compat are made from the help,
// and leave out each command and section that is marked as experimental.
const (
	OwnFlags        = "Flags"
	ConnectionFlags = "Connection flags"
	OtherFlags      = "Other flags" + experimentalMark
	TuningFlags     = "Tuning flags" + experimentalMark
)

const (
	experimentalMark  = " (experimental)"
	sectionAnnotation = "section"
)

// Experimental marks a command and its subcommands as less proven, and likelier to change. It returns cmd.
func Experimental(cmd *cobra.Command) *cobra.Command {
	cmd.Short += experimentalMark
	return cmd
}

// IsExperimental reports whether Experimental has marked a command, or one above it.
func IsExperimental(cmd *cobra.Command) bool {
	return strings.HasSuffix(cmd.Short, experimentalMark) || (cmd.HasParent() && IsExperimental(cmd.Parent()))
}

// IsExperimentalFlag reports whether Tuning or ExperimentalFlags has marked a flag.
func IsExperimentalFlag(f *pflag.Flag) bool {
	return strings.HasSuffix(sectionOf(f), experimentalMark)
}

// sectionOf returns the title under which the help lists a flag.
func sectionOf(f *pflag.Flag) string {
	return slices.Concat(f.Annotations[sectionAnnotation], []string{OwnFlags})[0]
}

// Tuning marks flags that few people need. The help lists them apart, and they are experimental.
func Tuning(cmd *cobra.Command, flags ...string) { moveFlags(cmd, TuningFlags, flags...) }

// ExperimentalFlags marks the flags with which a stable command uses an experimental feature.
func ExperimentalFlags(cmd *cobra.Command, flags ...string) { moveFlags(cmd, OtherFlags, flags...) }

func moveFlags(cmd *cobra.Command, section string, flags ...string) {
	for _, name := range flags {
		if err := cmd.Flags().SetAnnotation(name, sectionAnnotation, []string{section}); err != nil {
			panic(err) // there is no such flag
		}
	}
}

// FlagHelp returns the given sections of a command's help, or "" if they have no flags.
func FlagHelp(cmd *cobra.Command, sections ...string) string {
	var parts []string
	for _, title := range sections {
		var flags pflag.FlagSet
		flags.SortFlags = true
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if sectionOf(f) == title {
				flags.AddFlag(forHelp(*f))
			}
		})
		if flags.HasAvailableFlags() {
			parts = append(parts, title+":\n"+strings.TrimRight(flags.FlagUsages(), "\n"))
		}
	}
	return strings.Join(parts, "\n\n")
}

// forHelp hides that a flag is a switch. pflag would add "[=true|false]" to its name, and so widen all lines.
func forHelp(f pflag.Flag) *pflag.Flag {
	if f.Value.Type() == "bool" {
		f.Value = struct{ pflag.Value }{f.Value}
	}
	return &f
}

// prepareHelp changes cobra's help for root and its subcommands.
func prepareHelp(root *cobra.Command) {
	template := strings.NewReplacer(
		// For a noun such as "chorale members", print only the usage line that ends in "[command]".
		"{{if .Runnable}}", "{{if and .Runnable (or (ne .Use .Name) (not .HasAvailableSubCommands))}}",
		"\nFlags:\n{{.LocalFlags.FlagUsages | trimTrailingWhitespaces}}", "\n{{flagHelp .}}",
	).Replace(root.UsageTemplate())
	root.SetUsageTemplate(template +
		"{{if experimental .}}\nThis command is experimental: it is less proven, and more likely to change.\n{{end}}")
}

func init() {
	cobra.AddTemplateFunc("experimental", IsExperimental)
	cobra.AddTemplateFunc("flagHelp", func(cmd *cobra.Command) string {
		return FlagHelp(cmd, OwnFlags, ConnectionFlags, OtherFlags, TuningFlags)
	})
}
