package power

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"testing/synctest"

	"chorale/internal/disk"
	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

func TestSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := disk.NewMem(3)
		s, err := OpenSnapshots(NewDrive(m.Mount(), 1))
		must.OK(t, err)
		for i := uint64(1); i <= 4; i++ {
			k, err := s.Create(1, 10*i, 1, raft.Configuration{}, 1, nil)
			must.OK(t, err)
			_, err = fmt.Fprintf(k, "state at %d", 10*i)
			must.OK(t, err)
			if i < 4 {
				must.OK(t, k.Close())
			}
		}
		m.Crash()
		s, err = OpenSnapshots(NewDrive(m.Mount(), 1))
		must.OK(t, err)
		list, err := s.List()
		must.OK(t, err)
		if len(list) != 2 || list[0].Index != 30 || list[1].Index != 20 {
			t.Fatalf("got snapshots %+v, want those at 30 and 20", list)
		}
		meta, r, err := s.Open(list[0].ID)
		must.OK(t, err)
		b, err := io.ReadAll(r)
		must.OK(t, err)
		if !bytes.Equal(b, []byte("state at 30")) || meta.Size != int64(len(b)) {
			t.Fatalf("got snapshot %q with metadata %+v", b, meta)
		}
	})
}
