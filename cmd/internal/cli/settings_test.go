package cli

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/internal/certs"
	"chorale/internal/must"
)

// TestServiceLinks checks that the CHORALE_PORT which Kubernetes and Docker set isn't used for --port.
func TestServiceLinks(t *testing.T) {
	port := func() string { s, _ := fromEnv("port"); return s.value }
	t.Setenv("CHORALE_PORT", "tcp://10.0.0.9:7070")
	if got := port(); got != "" {
		t.Errorf("--port is %q", got)
	}
	t.Setenv("CHORALE_PORT", "7070")
	if got := port(); got != "7070" {
		t.Errorf("--port is %q", got)
	}
}

func TestConfigValues(t *testing.T) {
	for text, want := range map[string]string{
		"data = /disk  # the big disk":        "/disk",
		"data = /disk\t#big":                  "/disk",
		`data = "/disk" # the "big" disk`:     "/disk",
		"data = '/disk'# it's big":            "/disk",
		"# a node\rdata = /disk\r":            "/disk",
		"# a node\r\ndata\u00a0= /disk\r\n":   "/disk",
		"data = /disk#1":                      "/disk#1",
		"data = /O'Brien":                     "/O'Brien",
		`data = "/a #1; b"`:                   "/a #1; b",
		`data = "C:\new"`:                     `C:\new`,
		`data = '$HOME/${A}/%APPDATA%'`:       "$HOME/${A}/%APPDATA%",
		`data = "/a$" # not $HOME`:            "/a$",
		"data = s3://b/%C3%A9%20/100%":        "s3://b/%C3%A9%20/100%",
		`data = 'topic == "a"'`:               `topic == "a"`,
		"data = [::1]:7070, [fe80::1%a]:7070": "[::1]:7070, [fe80::1%a]:7070",
		"data = s3://bucket?a=b":              "s3://bucket?a=b",
		"data = # none":                       "",
	} {
		got, err := parseConfig("c.conf", text, nil, parseValue)
		if err != nil || len(got) != 1 || got["data"].value != want {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}

	for _, value := range []string{
		`"/disk`, `'/disk"`, `"/disk" big`, "“/disk”", "„/disk“", "`/disk`", "/disk ; big", "/disk // big", "/disk;", "a:1,",
		`["a:1"]`, "[a:1, b:2]", "$HOME/disk", "= /disk", "/caf\xe9", "/disk\u200b", `/disk \`,
		`"$HOME/disk"`, "disk/${USER}", "/disk/$USER", "/disk/$(id -un)", "%APPDATA%/disk", `"%ProgramFiles(x86)%\disk"`,
		`"disk" "b"`, `'disk' 'b'`, `"disk", "b"`, `"disk" 'b'`, `"disk\"b"`, `'disk'/$USER/'b'`,
	} {
		_, err := parseConfig("c.conf", "\ndata ="+value, nil, parseValue)
		if err == nil || !strings.HasPrefix(err.Error(), "c.conf:2: data: ") || strings.Contains(err.Error(), "disk") {
			t.Errorf("%q: %v", value, err)
		}
	}
}

func TestContextKeepsAnyValue(t *testing.T) {
	contexts := Contexts(t.TempDir())
	for _, value := range []string{"$HOME", "%APPDATA%", `a" "b`, `it's "$1"`} {
		flags := ContextFlags()
		must.OK(t, flags.Set("token", value))
		must.OK(t, contexts.Save("c", flags))
		if got, err := contexts.read("c", nil); err != nil || got["token"].value != value {
			t.Errorf("%q: got %v, %v", value, got, err)
		}
	}
}

func TestMalformedTokenFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for _, text := range []string{"Bearer secret", "secret\nsecret", "s\x00e\x00", "\u201csecret\u201d"} {
		must.OK(t, os.WriteFile(path, []byte(text), 0o600))
		_, err := (&Connection{TokenFile: path}).tokenSource()
		want := "--token-file: " + path + ": the token contains a space, a line break or another invalid character"
		if _, ok := errors.AsType[*UsageError](err); !ok || err.Error() != want {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestParseConfig(t *testing.T) {
	allowed := []string{"addr", "data-dir", "tip-size"}
	got, err := parseConfig("c.conf", "# a node\n\naddr = a:1,b:2\n data-dir=\"/var/lib/a b\"  \n", allowed, parseValue)
	if err != nil {
		t.Fatal(err)
	}
	if got["addr"].value != "a:1,b:2" || got["data-dir"].value != "/var/lib/a b" || len(got) != 2 {
		t.Errorf("got %v", got)
	}
	for in, want := range map[string]string{
		"addr\n":                      `c.conf:1: want a line "key = value" in UTF-8`,
		"\ntip-siz = 1GiB\n":          `c.conf:2: unknown key "tip-siz"; did you mean tip-size?`,
		"token: secret==\n":           `c.conf:1: want a line "key = value" in UTF-8`,
		"colour = red\n":              `c.conf:1: unknown key "colour"`,
		"addr = a:1\n#\naddr = a:2\n": `c.conf:3: key "addr" is already set by c.conf:1: addr`,
	} {
		_, err := parseConfig("c.conf", in, allowed, parseValue)
		var usage *UsageError
		if err == nil || err.Error() != want || !errors.As(err, &usage) {
			t.Errorf("%.20q: got %v, want %s", in, err, want)
		}
	}
}

func long(n int) string { return strings.Repeat("x", n) }

func TestDidYouMean(t *testing.T) {
	names := []string{"from", "filter", "until-tip"}
	for word, want := range map[string]string{
		"form": "; did you mean --from?", "untiltip": "; did you mean --until-tip?", "unt": "; did you mean --until-tip?",
		"filters": "; did you mean --filter?", "payload": "", "x": "", "": "",
	} {
		if got := didYouMean(word, names, "--"); got != want {
			t.Errorf("%s: got %q, want %q", word, got, want)
		}
	}
}

// TestConnectionTo checks that other programs get what they don't pass from the variables and the config file.
func TestConnectionTo(t *testing.T) {
	emptyContexts(t)
	config := filepath.Join(t.TempDir(), "chorale.conf")
	must.OK(t, os.WriteFile(config, []byte("token = from-file\n"), 0o600))
	t.Setenv("CHORALE_CONFIG", config)
	t.Setenv("CHORALE_TLS_CA", "from-variable.crt")
	t.Setenv("CHORALE_ADDR", "other:7070")

	n := must.Get(ConnectionTo([]string{"given:7070"}, certs.Files{}))
	if !slices.Equal(n.Addrs, []string{"given:7070"}) || n.TLS.CA != "from-variable.crt" || n.Token != "from-file" {
		t.Errorf("got the addresses %v, the CA %q and the token %q", n.Addrs, n.TLS.CA, n.Token)
	}
}
