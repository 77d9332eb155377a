package files

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"

	"chorale/internal/disk"
	"chorale/segments/format"
	"chorale/segments/manifest"
)

var (
	// ErrBadCopy means that the downloaded bytes are wrong. Another node may have a good copy.
	ErrBadCopy = errors.New("the copy of the file is damaged")
	// ErrBusy is returned for a download that is already in progress.
	ErrBusy = errors.New("the file is already being downloaded")
)

const (
	// DownloadsDir is the directory of unfinished downloads in a data directory.
	DownloadsDir = "downloads"

	downloadSuffix = ".part"
)

// DownloadOf maps the name of an unfinished download to the name of its data file. It returns false for other names.
func DownloadOf(name string) (of string, ok bool) {
	of, part := strings.CutSuffix(name, downloadSuffix)
	_, _, ok = format.RangeOf(of)
	return of, part && ok
}

// Downloads is the directory of unfinished downloads, which can be resumed even after a restart.
// Safe for concurrent use.
// Repair fetches missing data files into it. Files can be large, so a failed transfer keeps its bytes.
type Downloads struct {
	fs  disk.FS
	dir string

	mu    sync.Mutex           // not held during I/O
	known map[string]*download // by name of the data file
}

// download is the state of an unfinished download.
type download struct {
	bytes int64
	busy  bool    // a Download or Remove is using the file
	sum   *Digest // of the bytes; nil while busy, and after a restart
}

// OpenDownloads reads the directory, and creates it if necessary. It ignores files that aren't downloads.
func OpenDownloads(fsys disk.FS, dir string) (*Downloads, error) {
	d := &Downloads{fs: fsys, dir: dir, known: make(map[string]*download)}
	if err := fsys.MkdirAll(dir); err != nil {
		return nil, err
	}
	entries, err := fsys.List(dir)
	if err != nil {
		return nil, err
	}

	for _, e := range entries {
		if name, ok := DownloadOf(e.Name()); ok && !e.IsDir() {
			d.known[name] = &download{bytes: e.Size()}
		}
	}
	return d, nil
}

func (d *Downloads) path(name string) string { return path.Join(d.dir, name+downloadSuffix) }

// Begun returns how many bytes of a file were downloaded, and false if its download has never begun.
func (d *Downloads) Begun(m manifest.FileMeta) (bytes int64, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	x := d.known[m.Name()]
	if x == nil {
		return 0, false
	}
	return min(x.bytes, m.Bytes), true
}

// Names returns the names of the files whose download has begun.
func (d *Downloads) Names() map[string]bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	names := make(map[string]bool, len(d.known))
	for name := range d.known {
		names[name] = true
	}
	return names
}

// Stats returns the number of unfinished downloads and their bytes.
func (d *Downloads) Stats() (files int, bytes int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, x := range d.known {
		bytes += x.bytes
	}
	return len(d.known), bytes
}

// Unwanted lists the idle downloads to remove: those for which wanted returns false. If more than atMost idle downloads
// would remain, it also lists the excess, starting with the smallest.
func (d *Downloads) Unwanted(wanted func(name string) bool, atMost int) (names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()

	var idle []string
	for name, x := range d.known {
		switch {
		case x.busy:
		case wanted(name):
			idle = append(idle, name)
		default:
			names = append(names, name)
		}
	}

	slices.SortFunc(idle, func(a, b string) int {
		return cmp.Or(cmp.Compare(d.known[a].bytes, d.known[b].bytes), cmp.Compare(a, b))
	})
	return append(names, idle[:max(0, len(idle)-atMost)]...)
}

// Remove deletes an idle download and returns how many bytes it had.
func (d *Downloads) Remove(name string) (bytes int64, err error) {
	d.mu.Lock()
	x := d.known[name]
	if x == nil || x.busy {
		d.mu.Unlock()
		return 0, nil
	}
	x.busy = true
	d.mu.Unlock()
	return x.bytes, d.remove(name)
}

// remove deletes a download that the caller has marked as busy.
func (d *Downloads) remove(name string) error {
	err := d.fs.Remove(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		delete(d.known, name)
	} else {
		d.known[name].busy = false
	}
	return err
}

func (d *Downloads) set(name string, x download) {
	d.mu.Lock()
	defer d.mu.Unlock()
	*d.known[name] = x
}

// Resume starts or continues the download of a file. After a restart, it first reads and hashes the bytes that were
// downloaded. If they can't be read, the download starts from the beginning.
func (d *Downloads) Resume(m manifest.FileMeta) (*Download, error) {
	name := m.Name()
	d.mu.Lock()
	x := d.known[name]
	if x != nil && x.busy {
		d.mu.Unlock()
		return nil, fmt.Errorf("%s: %w", name, ErrBusy)
	}
	before := download{}
	if x != nil {
		before = *x
	}
	d.known[name] = &download{bytes: before.bytes, busy: true}
	d.mu.Unlock()

	p := &Download{Meta: m, d: d, sum: NewDigest()}
	if x != nil && before.bytes <= m.Bytes && p.reopen(before.sum) == nil {
		p.Resumed = p.sum.bytes
		d.set(name, download{bytes: p.sum.bytes, busy: true})
		return p, nil
	}

	_ = p.close() // its error doesn't matter, since the file is overwritten
	p.sum = NewDigest()
	p.Dropped = before.bytes
	f, err := d.fs.Create(d.path(name))
	if err != nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.known, name)
		if x != nil {
			d.known[name] = &download{}
		}
		return nil, err
	}

	p.use(f)
	d.set(name, download{busy: true})
	return p, nil
}
