package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/disk"
	"chorale/internal/textfile"
	"chorale/internal/topic"

	"github.com/gofrs/flock"
)

// saveEvery is how often subscribe updates the file of --resume.
const saveEvery = time.Second

// resumeFile keeps the position of a subscription between runs. If path is empty, it does nothing.
type resumeFile struct {
	path  string
	saved string // the position in the file, if any
}

// lock keeps other commands from using the file. It locks a separate file, because save replaces the position file.
func (r *resumeFile) lock() (unlock func() error, err error) {
	if info, err := os.Lstat(r.path); err == nil && !info.Mode().IsRegular() {
		return nil, cli.Usagef("--resume %s: want a regular file, or a new name", r.path)
	}

	l := flock.New(r.path + ".lock")
	locked, err := l.TryLock()
	if err != nil {
		return nil, fmt.Errorf("--resume %s: %w. Choose a directory that you can write to", r.path, err)
	}
	if !locked {
		return nil, fmt.Errorf("--resume %s: another process is using it. Give each subscriber its own file", r.path)
	}
	return l.Unlock, nil
}

// load sets start to the saved position. It changes nothing if the file is missing. added has the filters of
// --add-filter. Any other change of filters is refused: the position shows only that the messages of its own filters
// were delivered.
func (r *resumeFile) load(filters, added []string, start *client.Start) error {
	text, err := textfile.Read(r.path, textfile.PositionBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("--resume: %w", err)
	}
	if text = textfile.Value(text); text == "" { // save never leaves such a file, so something else has lost the position
		return cli.Usagef("--resume %s: the file is empty, so the position is unknown. Restore the file. "+
			"To start anew, delete it, and choose the start with --from", r.path)
	}

	var p client.Position
	if err := p.UnmarshalText([]byte(text)); err != nil {
		return cli.Usagef("--resume %s: %w. To start again, use a new file", r.path, err)
	}

	// The file has the old filters in the first run with --add-filter, and all filters in later runs.
	// p.Filters is nil for a position from the HTTP API, which has only a checksum of its filters.
	belongsTo := func(list []string) bool {
		wanted, err := topic.ParseFilters(list...)
		return err == nil && slices.Equal(p.Filters(), wanted.Canonical())
	}
	if p.Filters() != nil && !belongsTo(filters) && !belongsTo(slices.Concat(filters, added)) {
		return cli.Usagef("--resume %s: the position belongs to the filters %s. To add one, use subscribe --add-filter. "+
			"To continue with other filters, use a new file and --from %d",
			r.path, p.Filters(), p.Seq()+1)
	}

	*start = client.Resume(p)
	r.saved = p.String()
	return nil
}

// advise adds advice to err if the cluster has refused the saved position.
func (r *resumeFile) advise(err error) error {
	if r.saved != "" && (errors.Is(err, client.ErrOtherCluster) || errors.Is(err, client.ErrOutOfRange)) {
		return fmt.Errorf(
			"--resume %s: %w\nCheck --context or --addr. If the cluster was restored or replaced, use a new file and --from",
			r.path, err)
	}
	return err
}

// save replaces the file atomically, once the output is settled. All messages up to p must have been written to out.
func (r *resumeFile) save(ctx context.Context, p client.Position, out io.Writer) error {
	if r.path == "" || p.String() == r.saved {
		return nil
	}

	if err := settle(ctx, out); err != nil {
		return err
	}
	err := disk.WriteBytes(disk.OS(filepath.Dir(r.path)), ".", filepath.Base(r.path), []byte(p.String()+"\n"))
	if err != nil {
		return fmt.Errorf("can't save the position in %s: %w. The next run may repeat messages", r.path, err)
	}
	r.saved = p.String()
	return nil
}
