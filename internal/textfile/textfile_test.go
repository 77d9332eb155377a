package textfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
)

func TestSavedValues(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for _, saved := range []string{
		"aé", "aé\n", "aé\r\n", "aé\r", "\n aé \n\n", "\ufeffaé", "\ufeff\ufeffaé", "\"aé\" \r\n", "'aé'\n",
		"\xff\xfea\x00\xe9\x00\r\x00\n\x00", "\xfe\xff\x00a\x00\xe9",
	} {
		must.OK(t, os.WriteFile(path, []byte(saved), 0o600))
		if got := Value(must.Get(Read(path, TokenBytes))); got != "aé" {
			t.Errorf("%q is read as %q", saved, got)
		}
	}
}

func TestInvalidBytesStay(t *testing.T) {
	for _, mark := range []string{"", Mark} {
		if got := string(must.Get(io.ReadAll(Decode(strings.NewReader(mark + "caf\xe9"))))); got != "caf\xe9" {
			t.Errorf("got %q", got)
		}
	}
}

func TestLimit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must.OK(t, os.WriteFile(path, make([]byte, 1024), 0o600))
	must.Get(Read(path, 1024))

	for path, limit := range map[string]int64{path: 1023, "/dev/zero": PositionBytes} {
		if _, err := Read(path, limit); err == nil || !strings.Contains(err.Error(), path+": the file has more than") {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestInvalidUTF16IsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	long := "\xff\xfe" + strings.Repeat("\xac\x20", 9000)
	for _, saved := range []string{"\xff\xfe\x01\x02\x03", "\xfe\xff\xd8\x00\x00a", long + "\x00\xdc", long + "a"} {
		must.OK(t, os.WriteFile(path, []byte(saved), 0o600))
		if text, err := Read(path, TokenBytes); !errors.Is(err, errUTF16) || !strings.Contains(err.Error(), path) {
			t.Errorf("%.20q is read as %.20q: %v", saved, text, err)
		}
	}
	if got := must.Get(io.ReadAll(Decode(strings.NewReader(long)))); string(got) != strings.Repeat("€", 9000) {
		t.Errorf("valid text is read as %.20q", got)
	}
}
