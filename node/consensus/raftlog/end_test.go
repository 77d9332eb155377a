package raftlog

import (
	"errors"
	"fmt"
	"testing"

	"chorale/node/consensus/raftlog/wal"
)

// TestLostEnd cuts the newest file of a log that has three frames: its start, entry 4 and entry 5. A cut that loses an
// entry must be noticed. A damaged or outdated endFile must not keep an intact log from opening.
func TestLostEnd(t *testing.T) {
	commands := map[string]error{
		"dd if=/dev/null of=00000005.wal bs=1 seek=12288": nil, // only the seal is lost
		"rm end":                nil,
		"echo short >end":       nil,
		"cp end.old end":        nil,
		"yes | head -c 20 >end": nil,
	}
	for _, size := range []int{4096, 4104, 8192, 8200, 8210} {
		commands[fmt.Sprintf("dd if=/dev/null of=00000005.wal bs=1 seek=%d", size)] = wal.ErrDamaged
	}
	for command, want := range commands {
		d := newUsedDir(t)
		d.run("cp end end.old")
		d.add(5)
		d.must(d.Close())
		d.run(command)
		err := d.open()
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", command, err, want)
		}
		if err == nil {
			d.restart(5)
			d.must(d.Close())
		}
	}
}
