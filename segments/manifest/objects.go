package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"chorale/segments/format"
)

// ErrOutdated is returned for an ObjectEdit that was prepared before the previous ObjectEdit was applied.
var ErrOutdated = errors.New("the list of objects has changed")

// Bucket says which files have a verified copy in the object store. It is immutable.
//
// The key of an object contains the Version at which its upload began. The edit that adds the object is rejected if
// Version has changed since then. So if a key has an old version and isn't in the manifest, no edit can ever add it.
// Any node of the owner can then delete that object, even a former leader with an outdated manifest.
type Bucket struct {
	Version uint64          `json:"version,omitzero"` // number of ObjectEdits so far
	Objects map[Hash]Object `json:"objects,omitempty"`
	Retired []Retired       `json:"retired,omitempty"`
	// Owner is the ID of the cluster, once a record in the store lists its nodes as those that may delete objects. That
	// record keeps a copy of the cluster from deleting them; see package fence.
	Owner string `json:"owner,omitzero"`
}

// Object is the copy of a file in the object store.
type Object struct {
	Key string `json:"key,omitzero"`
	// Footer is the encoded footer of the file. With it, readers don't have to request the footer from the object store.
	Footer []byte `json:"footer,omitempty"`
}

// Retired is an object whose file has left the manifest. It is kept for a while, because readers
// and backups may need it.
type Retired struct {
	Key   string `json:"key,omitzero"`
	Bytes int64  `json:"bytes,omitzero"`
	Since int64  `json:"since,omitzero"` // cluster uptime in ns; 0 until the next ObjectEdit
}

// ObjectEdit is a change to Manifest.Bucket.
type ObjectEdit struct {
	Version uint64 `json:"version,omitzero"` // must be the current version
	// Uptime is the cluster's uptime in ns. It becomes Retired.Since of the objects that have none yet.
	Uptime  int64    `json:"uptime,omitzero"`
	Add     []Upload `json:"add,omitempty"`
	Deleted []string `json:"deleted,omitempty"` // keys of retired objects
	Owner   string   `json:"owner,omitzero"`    // if not "", the new Bucket.Owner
}

// Upload is an object that was written, read back and found intact.
//
// It must not contain its file's FileMeta, which names two topics. While a slow upload runs, an erasure can replace the
// file and purge the Raft log. The edit is then rejected, but it would have put an erased name back into the log.
type Upload struct {
	Hash   Hash  `json:"hash,omitzero"`  // of the file
	Bytes  int64 `json:"bytes,omitzero"` // of the file and of the object
	Object `json:"object,omitzero"`
}

// NewUpload returns the record of a file's object.
func NewUpload(f FileMeta, o Object) Upload { return Upload{Hash: f.Hash, Bytes: f.Bytes, Object: o} }

// Uploaded returns the files to which an edit gives objects, without those that have left the manifest.
func (m Manifest) Uploaded(e ObjectEdit) map[Hash]FileMeta {
	var hashes []Hash
	for _, u := range e.Add {
		hashes = append(hashes, u.Hash)
	}

	files := make(map[Hash]FileMeta, len(hashes))
	for _, i := range m.locate(hashes) {
		files[m.Files[i].Hash] = m.Files[i]
	}
	return files
}

var keyPattern = regexp.MustCompile(`^[0-9a-f]{32}/[0-9a-f-]+\.seg\.([0-9]+)(-\w+)?(\.\w+\.tmp)?$`)

// Key returns the key for an upload that begins now. The cluster is given as 32 hexadecimal digits. The caller
// may append a dash and a word.
func (s Bucket) Key(cluster string, f FileMeta) string {
	return fmt.Sprintf("%s/%s.%d", cluster, f.Name(), s.Version)
}

// Owns reports whether a key belongs to a cluster. A restored cluster starts with the objects of another cluster. It
// may read them, but must not change or delete them.
func Owns(cluster, key string) bool {
	rest, ok := strings.CutPrefix(key, cluster)
	return ok && strings.HasPrefix(rest, "/")
}

// Orphans filters the given keys, and returns the remaining ones in sorted order. A key remains if it belongs to the
// cluster, isn't in the manifest, and is too old for any future edit to add it.
// Such objects are left over from uploads whose edit was never applied, and can be deleted.
func (s Bucket) Orphans(cluster string, keys map[string]int64) []string {
	keys = maps.Clone(keys)
	for _, o := range s.Objects {
		delete(keys, o.Key)
	}
	for _, r := range s.Retired {
		delete(keys, r.Key)
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(keys)), func(key string) bool {
		version, ok := versionOf(key)
		return !Owns(cluster, key) || !ok || version >= s.Version
	})
}

func versionOf(key string) (uint64, bool) {
	m := keyPattern.FindStringSubmatch(key)
	if m == nil {
		return 0, false
	}
	version, err := strconv.ParseUint(m[1], 10, 64)
	return version, err == nil
}

// Open returns the header and footer of an object, or an error if the object doesn't belong to the file.
func (o Object) Open(f FileMeta) (*format.File, error) {
	footer, err := format.DecodeFooter(o.Footer, f.Bytes)
	if err != nil || footer.Sum != f.Sum {
		return nil, fmt.Errorf("object %q doesn't have the footer of file %s", o.Key, f.Name())
	}
	return &format.File{Path: o.Key, Size: f.Bytes, Header: f.Header(), Footer: footer}, nil
}

// ApplyObjectEdit returns the manifest that results from an edit, or an error if the edit is not allowed.
func (m Manifest) ApplyObjectEdit(e ObjectEdit) (Manifest, error) {
	if e.Version != m.Bucket.Version {
		return m, fmt.Errorf("%w: it has version %d, and the edit is for version %d",
			ErrOutdated, m.Bucket.Version, e.Version)
	}

	s := Bucket{Version: e.Version + 1, Objects: maps.Clone(m.Bucket.Objects), Owner: cmp.Or(e.Owner, m.Bucket.Owner)}
	if s.Objects == nil {
		s.Objects = make(map[Hash]Object)
	}

	deleted := make(map[string]bool, len(e.Deleted))
	for _, key := range e.Deleted {
		deleted[key] = true
	}
	s.Retired = slices.DeleteFunc(slices.Clone(m.Bucket.Retired), func(r Retired) bool { return deleted[r.Key] })

	files := m.Uploaded(e)
	for _, u := range e.Add {
		old, replaces := s.Objects[u.Hash]
		if version, ok := versionOf(u.Key); !ok || version != e.Version || old.Key == u.Key {
			return m, fmt.Errorf("key %q is not a new key of version %d", u.Key, e.Version)
		}

		f, listed := files[u.Hash]
		if !listed { // the file has left the manifest during the upload
			s.Retired = append(s.Retired, Retired{Key: u.Key, Bytes: u.Bytes})
			continue
		}
		if _, err := u.Open(f); err != nil {
			return m, err
		}

		if replaces {
			s.Retired = append(s.Retired, Retired{Key: old.Key, Bytes: f.Bytes})
		}
		s.Objects[u.Hash] = u.Object
	}

	// The edit that removes a file has no uptime, so the wait of its retired object begins here.
	for i, r := range s.Retired {
		if r.Since == 0 {
			s.Retired[i].Since = max(e.Uptime, 1)
		}
	}
	m.Bucket = s
	return m, nil
}

// bucketAfter retires the objects of the files that an edit removes, given their indexes. An object stays if the edit
// adds its file again.
func (m Manifest) bucketAfter(removed []int, add []FileMeta) Bucket {
	s := m.Bucket
	returns := make(map[Hash]bool, len(add))
	for _, f := range add {
		returns[f.Hash] = true
	}

	var retired []Retired
	for _, i := range removed {
		f := m.Files[i]
		if o, ok := s.Objects[f.Hash]; ok && !returns[f.Hash] {
			if len(retired) == 0 {
				s.Objects = maps.Clone(s.Objects) // the old manifest must not change
			}
			delete(s.Objects, f.Hash)
			retired = append(retired, Retired{Key: o.Key, Bytes: f.Bytes})
		}
	}

	if len(retired) > 0 {
		s.Retired = slices.Concat(s.Retired, retired)
	}
	return s
}

// checkBucket returns an error unless each object belongs to a file.
func (m Manifest) checkBucket() error {
	left := len(m.Bucket.Objects)
	for _, f := range m.Files {
		if o, ok := m.Bucket.Objects[f.Hash]; ok {
			if _, err := o.Open(f); err != nil {
				return err
			}
			left--
		}
	}
	if left != 0 {
		return fmt.Errorf("%d objects belong to no file", left)
	}
	return nil
}
