package main

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"chorale/cmd/internal/cli"
	"chorale/internal/must"
	"chorale/node/choraletest"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func eachFlag(cmd *cobra.Command, visit func(*cobra.Command, *pflag.Flag)) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) { visit(cmd, f) })
	for _, sub := range cmd.Commands() {
		eachFlag(sub, visit)
	}
}

func TestIntegersAreDecimal(t *testing.T) {
	eachFlag(newRootCmd(), func(cmd *cobra.Command, f *pflag.Flag) {
		if !strings.Contains(f.Value.Type(), "int") {
			return
		}
		if err := f.Value.Set("010"); err != nil || strings.Trim(f.Value.String(), "[]") != "10" {
			t.Errorf("%s --%s 010: got %s, %v", cmd.CommandPath(), f.Name, f.Value, err)
		}
	})
}

// TestSettingsHaveOneMeaning finds the flags that a variable or a config file would set by accident. If it fails, add
// the flag to the homonyms in package cli, or to the lists here if it does mean the same.
func TestSettingsHaveOneMeaning(t *testing.T) {
	root := newRootCmd()
	serve, _, _ := root.Find([]string{"serve"})
	aboutNodes := []string{"serve", "dev", "restore", "prepare", "pre-stop", "split"}
	sharedWithNodes := regexp.MustCompile(`^(tls-|oidc-|object-store$)`)

	kinds := map[string]string{}
	eachFlag(root, func(cmd *cobra.Command, f *pflag.Flag) {
		if !cli.IsSetting(cmd, f.Name) {
			return
		}
		ofNode := serve.LocalFlags().Lookup(f.Name) != nil && !sharedWithNodes.MatchString(f.Name)
		if ofNode && !slices.Contains(aboutNodes, cmd.Name()) {
			t.Errorf("%s takes --%s from the settings of a node", cmd.CommandPath(), f.Name)
		}

		kind := regexp.MustCompile(`^u|\d+$`).ReplaceAllString(f.Value.Type(), "")
		if other, ok := kinds[f.Name]; ok && other != kind {
			t.Errorf("the setting %s is a %s in %s, but a %s elsewhere", f.Name, kind, cmd.CommandPath(), other)
		}
		kinds[f.Name] = kind
	})
}

// TestNamesStayText checks output that has a tenant's text.
func TestNamesStayText(t *testing.T) {
	address := choraletest.Start(t).Addresses()[0]
	output := func(args ...string) string {
		var out bytes.Buffer
		run(append(args, "--addr", address), strings.NewReader(""), &out, &out)
		return out.String()
	}

	const payload = "\u009b31m\x7f\u0085\x1b é£"
	output("publish", "O'Brien;id/a", payload)
	for _, args := range [][]string{{"get", "O'Brien;id/a"}, {"subscribe", "**", "--until-tip"}} {
		text := strings.TrimSpace(output(append(args, "--json")...))
		var m struct{ Payload string }
		must.OK(t, json.Unmarshal([]byte(text), &m))
		if m.Payload != payload || strings.ContainsFunc(strings.ReplaceAll(text, "\n", ""), unicode.IsControl) {
			t.Errorf("%s prints %q", args[0], text)
		}
	}

	for _, args := range [][]string{{"subscribe", "O'Brien;id", "--until-tip"}, {"delete", "O'Brien;id", "--dry-run"}} {
		if text := output(args...); !strings.Contains(text, `write 'O'\''Brien;id/**'`) {
			t.Errorf("%s suggests %q", args[0], text)
		}
	}
}

// TestErrorsEscapeControls checks errors, usage errors and warnings with text from files and arguments.
func TestErrorsEscapeControls(t *testing.T) {
	address := choraletest.Start(t).Addresses()[0]
	const controls = "\x1b[31m\r\a\x7f\u009b"
	file := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		must.OK(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}

	values := file("a.jsonl", `{"name":"a"}`+"\n"+`{"name":["`+"\u009b"+`31m"]}`+"\n")
	for _, args := range [][]string{
		{"import", "missing" + controls + "\x9b"},
		{"import", file(controls, "name,pet\nMax,cat\n")},
		{"import", values, "--topic", "pets/{name}"},
		{"import", values, "--topic", "pets/{name}", "--skip-bad"},
		{"status", "--" + controls},
	} {
		var errs bytes.Buffer
		run(append(args, "--addr", address), strings.NewReader(""), io.Discard, &errs)
		text := strings.ReplaceAll(errs.String(), "\n", "")
		if !strings.Contains(text, `\u009b`) || strings.ContainsFunc(text, unicode.IsControl) || !utf8.ValidString(text) {
			t.Errorf("%q prints %q", args, text)
		}
	}
}

// suggestion matches a command in Go source that ends with a group's name, or with a value in hand-written quotes.
var suggestion = regexp.MustCompile(`chorale (groups [a-z -]+ (%s|" \+)|[a-z -]+ '%s).*\n.*`)

func TestSuggestionsQuoteNames(t *testing.T) {
	for _, path := range must.Get(filepath.Glob("*.go")) {
		for _, code := range suggestion.FindAllString(string(must.Get(os.ReadFile(path))), -1) {
			if !strings.HasSuffix(path, "_test.go") && !strings.Contains(code, "human.Argument(") {
				t.Errorf("%s: pass the name through human.Argument: %s", path, code)
			}
		}
	}
}
