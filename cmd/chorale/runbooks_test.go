package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/cmd/internal/cli"
	"chorale/internal/must"
)

// TestRunbooksAreStable checks that the runbooks use only stable commands and flags, because operators copy them into
// their own scripts.
func TestRunbooksAreStable(t *testing.T) {
	pages := must.Get(filepath.Glob("../../docs/how-to/runbooks/*.md"))
	if len(pages) == 0 {
		t.Fatal("found no runbooks")
	}
	for _, page := range append(pages, "../../docs/how-to/backups.md", "../../docs/how-to/upgrading.md") {
		for _, use := range experimentalUses(string(must.Get(os.ReadFile(page)))) {
			t.Errorf("%s uses %s, which is experimental: make that stable, or do without it", page, use)
		}
	}
}

func TestExperimentalUses(t *testing.T) {
	// In these pages, ~ stands for a fence, and ; for a line break.
	for page, want := range map[string]string{
		"~sh;chorale verify --deep;~":                                   "",
		"~sh;chorale status && chorale explain --layout;~":              "chorale explain",
		"~sh;for n in a b do ssh $n sudo chorale erasures list;~":       "chorale erasures list",
		"~sh;systemctl stop chorale && chorale objects;~":               "chorale objects",
		"~sh;chorale members delete a \\;  --revoke;~":                  "chorale members delete --revoke",
		"~sh;chorale serve --fetch-rate=0 | tool --pprof;~":             "chorale serve --fetch-rate",
		"~sh;chorale status # unlike chorale explain;~;chorale explain": "",
		"~text;chorale certs revoke X;~":                                "chorale certs revoke",
		"Experimental.;~text;chorale certs revoke X;~":                  "",
		"Experimental.;## Next;~text;chorale certs revoke X;~":          "chorale certs revoke",
		"Experimental.;~sh;chorale certs revoke X;~":                    "chorale certs revoke",
	} {
		uses := experimentalUses(strings.NewReplacer("~", "```", ";", "\n").Replace(page))
		if got := strings.Join(uses, ", "); got != want {
			t.Errorf("%s: got %q, want %q", page, got, want)
		}
	}
}

var (
	codeBlock    = regexp.MustCompile("(?s)```(\\w*)(.*?)```")
	shellComment = regexp.MustCompile(`(?m)(^|\s)#.*`)
	choraleCall  = regexp.MustCompile(`\bchorale +([a-z][^\n;&|)]*)`)
	flagInHelp   = regexp.MustCompile(`(?m)^ +(?:-\w, )?(--\S+)`)
)

// experimentalUses returns the experimental commands and flags in the code blocks of a runbook.
//
// The steps of a runbook are its "sh" blocks. Another block can show an optional step with an experimental feature,
// such as revoking a certificate, but only if its section says that this is experimental.
func experimentalUses(page string) (uses []string) {
	for section := range strings.SplitSeq(page, "\n## ") {
		warns := strings.Contains(strings.ToLower(section), "experimental")
		for _, block := range codeBlock.FindAllStringSubmatch(section, -1) {
			language, code := block[1], block[2]
			if warns && language != "sh" {
				continue
			}

			code = strings.ReplaceAll(shellComment.ReplaceAllString(code, ""), "\\\n", " ")
			for _, call := range choraleCall.FindAllStringSubmatch(code, -1) {
				uses = append(uses, experimentalArgs(strings.Fields(call[1]))...)
			}
		}
	}
	return uses
}

// experimentalArgs returns the command that args name if it is experimental, or else its experimental flags in args.
func experimentalArgs(args []string) (uses []string) {
	cmd, _, _ := newRootCmd().Find(args) // unknown words find the root command
	if cli.IsExperimental(cmd) {
		return []string{cmd.CommandPath()}
	}

	for _, listed := range flagInHelp.FindAllStringSubmatch(cli.FlagHelp(cmd, cli.OtherFlags, cli.TuningFlags), -1) {
		flag := listed[1]
		if slices.ContainsFunc(args, func(arg string) bool { return arg == flag || strings.HasPrefix(arg, flag+"=") }) {
			uses = append(uses, cmd.CommandPath()+" "+flag)
		}
	}
	return uses
}
