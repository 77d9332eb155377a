package cli

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/textfile"

	"github.com/spf13/cobra"
)

var testKeys = []string{"addr", "token", "tls-ca", "tls-key"}

// parsed returns a command with --context and the flags in testKeys.
func parsed(t *testing.T, args ...string) *cobra.Command {
	cmd := &cobra.Command{}
	addContextFlag(cmd, new(contextFlag))
	for _, key := range testKeys {
		cmd.Flags().String(key, "", "")
	}
	must.OK(t, cmd.ParseFlags(args))
	return cmd
}

func emptyContexts(t *testing.T) Contexts {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
	c, err := UserContexts()
	must.OK(t, err)
	return c
}

func TestContextPrecedence(t *testing.T) {
	c := emptyContexts(t)
	must.OK(t, c.Save("prod", parsed(t, "--addr=prod:1", "--token=P").Flags()))
	must.OK(t, c.Save("open", parsed(t, "--addr=open:1").Flags()))
	must.OK(t, c.Use("prod"))
	from := func(text string) source {
		file, err := parseConfig("f", strings.ReplaceAll(text, " ", "\n"), append(testKeys, "context"), parseValue)
		must.OK(t, err)
		return fromFile(file)
	}
	for _, test := range []struct{ flags, env, file, want string }{
		{"", "", "", "prod,prod:1,P"},
		{"--token=F", "", "", "prod,prod:1,F"},
		{"", "token=E", "", "prod,prod:1,E"},
		// An address gets nothing from a context at this point. TestWhoGetsTheToken covers the later check.
		{"--addr=x:1", "", "", "none,x:1,"},
		{"--addr=x:1", "context=prod", "", "none,x:1,"},
		{"", "addr=x:1", "context=prod", "none,x:1,"},
		{"", "", "addr=x:1", "none,x:1,"},
		// A context ignores all connection settings below the source that names it.
		{"--context=open", "addr=x:1 token=E", "", "open,open:1,"},
		{"", "context=open", "addr=x:1 token=C", "open,open:1,"},
		{"", "context=open token=E", "", "open,open:1,E"},
		{"", "", "context=open", "open,open:1,"},
		{"--context=prod --addr=n2:1", "", "", "prod,n2:1,P"},
		{"--context=none", "", "", "none,,"},
		{"", "context=prod addr=x:1", "", "error"},
		{"--context=", "", "", "error"},
		{"--context=../contexts/prod", "", "", "error"},
	} {
		cmd, got := parsed(t, strings.Fields(test.flags)...), "error"
		find, err := withContext(cmd, sources{from(test.env), from(test.file)}, testKeys)
		if err == nil {
			must.OK(t, fill(cmd, find))
			got = cmd.Flag("context").Value.String() + "," + cmd.Flag("addr").Value.String() + "," +
				cmd.Flag("token").Value.String()
		}
		if got != test.want {
			t.Errorf("%+v: got %s, %v", test, got, err)
		}
	}
}

func TestSaveContext(t *testing.T) {
	c := emptyContexts(t)
	must.OK(t, c.Save("a", parsed(t, "--token=secret", "--tls-ca=system", "--tls-key=context.go").Flags()))
	saved, err := c.read("a", testKeys)
	must.OK(t, err)
	key, err := filepath.Abs("context.go")
	must.OK(t, err)
	if got := hideSecrets(saved); !maps.Equal(got,
		map[string]string{"token": "(hidden)", "tls-ca": "system", "tls-key": key}) {
		t.Errorf("got %v", got)
	}
	if info, err := os.Stat(c.File("a")); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v", info, err)
	}
	for name, flag := range map[string]string{
		"../a": "", NoContext: "", "b": "--token=secret\naddr=x:1", "c": "--tls-ca=missing",
	} {
		if err := c.Save(name, parsed(t, flag).Flags()); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s %q: got %v", name, flag, err)
		}
	}
}

func TestConfirmationNamesContext(t *testing.T) {
	c := emptyContexts(t)
	must.OK(t, c.Save("prod", parsed(t, "--addr=prod:1").Flags()))
	must.OK(t, c.Use("prod"))
	for _, flag := range []string{"addr", "context", "config"} {
		t.Setenv(EnvName(flag), "")
	}
	printed, err := run(t.Context(), strings.NewReader("y\n"), func(cmd *cobra.Command) error {
		cmd.Flags().String("config", "", "")
		new(Connection).AddFlags(cmd)
		must.OK(t, Apply(cmd))
		return Confirm(cmd, "Delete all?")
	})
	if err != nil || !strings.Contains(printed, "You are using context prod (prod:1).\nDelete all?") {
		t.Errorf("printed %q, error %v", printed, err)
	}
}

func TestCAFilesAreComparedAsText(t *testing.T) {
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "ca.crt")
		must.OK(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}

	if !sameCA(file("a"), file(textfile.Mark+"a")) || sameCA(file("a"), file("b")) {
		t.Error("only a byte order mark may make no difference")
	}
	if huge := strings.Repeat("a", textfile.SettingsBytes+1); sameCA(file(huge), file(huge)) {
		t.Error("a huge file was read whole")
	}
}
