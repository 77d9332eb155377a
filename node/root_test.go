package node_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	. "chorale/node"
)

func TestNotAsRoot(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	c := single(t, t.TempDir())
	if err := os.Chown(c.Dir, 65532, 65532); err != nil {
		t.Fatal(err)
	}
	err := Run(context.Background(), c)
	if err == nil || errors.As(err, new(*ConfigError)) || !strings.HasPrefix(err.Error(), "data = ") ||
		!strings.Contains(err.Error(), "65532") {
		t.Errorf(
			"root runs a node in the directory of another user: error %v, want one of the setting data that names the user", err)
	}
	if entries, _ := os.ReadDir(c.Dir); len(entries) > 0 {
		t.Errorf("%s was left in the directory", entries)
	}
}
