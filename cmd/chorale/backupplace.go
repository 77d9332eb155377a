package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"syscall"

	"chorale/cmd/internal/cli"
	"chorale/internal/disk"
	"chorale/node/backup"
	"chorale/segments/objects"

	"github.com/gofrs/flock"
)

// backupPlace is the directory or the object store that holds a backup.
type backupPlace struct {
	name  string // for operators on other machines; it has no secrets
	files disk.FS
	space backup.Space // nil for an object store
	close func() error
}

// openBackup opens the argument DIR|URL for reading or writing. For writing, it keeps other backups
// away from the place.
func openBackup(ctx context.Context, name string, write bool) (p backupPlace, err error) {
	var store objects.Store
	dir := name
	u, bad := url.Parse(name)
	plainFileURL := bad == nil && *u == (url.URL{Scheme: "file", Path: u.Path, RawPath: u.RawPath})
	if plainFileURL && u.Path != "" {
		dir = u.Path
	} else if cli.IsURL(name) {
		if store, err = openObjectStore(name); err != nil {
			return p, err // without the URL, which may contain a secret
		}
	}

	if store != nil {
		p, err = openRemoteBackup(ctx, store, write)
		p.name = store.String()
	} else {
		// Others may be able to write to the directory. Confined keeps their links from leading out of it.
		p = backupPlace{name: withHost(dir), files: disk.Confined(dir), space: freeSpace(dir)}
		p.close, err = lockBackup(dir, write)
	}
	if err != nil {
		return p, fmt.Errorf("backup %s: %w", name, err)
	}
	return p, nil
}

// withHost returns HOST:PATH for a directory of this machine.
func withHost(dir string) string {
	host, _ := os.Hostname()
	if absolute, err := filepath.Abs(dir); err == nil {
		dir = absolute
	}
	return host + ":" + dir
}

// openRemoteBackup opens a backup in an object store. For writing, it checks that the place can take a backup, and
// locks it. Each file then passes through a temporary directory, which p.close removes.
func openRemoteBackup(ctx context.Context, store objects.Store, write bool) (p backupPlace, err error) {
	files := backup.OpenRemote(ctx, store)
	local := ""
	p = backupPlace{files: files, close: func() error {
		files.Close()
		return os.RemoveAll(local)
	}}
	if !write {
		return p, nil
	}

	if err = backup.Fit(files); err == nil {
		if local, err = os.MkdirTemp("", "chorale-backup-"); err != nil {
			err = fmt.Errorf("%w: set TMPDIR to a directory with room for the cluster's state snapshot and one data file", err)
		} else {
			err = files.Lock(disk.OS(local))
		}
	}
	if err != nil {
		err = errors.Join(err, p.close())
	}
	return p, err
}

// lockBackup locks a directory for reading or writing. For writing, it also creates the directory. Reading works
// without a lock if the file system doesn't support locks or is read-only.
func lockBackup(dir string, write bool) (unlock func() error, err error) {
	l := flock.New(filepath.Join(dir, backup.LockFile),
		flock.SetFlag(os.O_CREATE|os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK))

	locked := true
	if write {
		// Check first, so that a directory that can't take a backup doesn't get a lock file.
		if err = backup.Fit(disk.Confined(dir)); err == nil {
			err = disk.Confined(dir).MkdirAll(".")
		}
		if err == nil {
			locked, err = l.TryLock()
		}
	} else if err = backup.Exists(disk.Confined(dir)); err == nil {
		if _, missing := os.Stat(l.Path()); missing == nil {
			var unsupported error
			locked, unsupported = l.TryRLock()
			locked = locked || unsupported != nil
		}
	}

	if err == nil && !locked {
		err = errors.New("another process is using it: try again later")
	}
	return l.Unlock, err
}

// endpointOf returns the parameter "endpoint" of an object store's URL, or "". It names the server that gets the user's
// credentials. So a restore doesn't trust an unknown endpoint that it finds in a backup.
func endpointOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return u.Query().Get("endpoint")
}
