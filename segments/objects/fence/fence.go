// Package fence records in an object store who may delete a cluster's objects, and who still needs them. The records
// are in the store because the parties can't reach each other: a cluster, its copies, its backups, and the clusters
// that were restored from them. See segments/objects/DESIGN.md.
package fence

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"chorale/segments/objects/cold"
)

// Dir is the directory of the records. All clusters in a store share it.
const Dir = "fence"

// These limits bound what is read of a record. A pin has about 100 bytes for each object.
const maxRecordBytes, maxPinBytes = 256 << 10, 256 << 20

// Owner lists the nodes that may delete and replace the objects of a cluster. It has the site of each, by node ID. A
// site identifies where a data directory is (see disk.Site). A copy of the directory has another site, so a cluster
// that was started from copies can't delete the objects of the original.
type Owner map[string]string

func ownerKey(cluster string) string { return Dir + "/" + cluster + ".owner" }

// ReadOwner returns the owner of a cluster's objects, or nil if its record is missing or damaged.
func ReadOwner(ctx context.Context, c *cold.Client, cluster string) (o Owner, err error) {
	err = read(ctx, c, ownerKey(cluster), maxRecordBytes, &o)
	if cold.IsBad(err) {
		return nil, nil
	}
	return o, err
}

// WriteOwner replaces the owner of a cluster's objects.
func WriteOwner(ctx context.Context, c *cold.Client, cluster string, o Owner) error {
	return write(ctx, c, ownerKey(cluster), o)
}

// Has reports whether one of the nodes is at a site.
func (o Owner) Has(site string) bool {
	return site != "" && slices.Contains(slices.Collect(maps.Values(o)), site)
}

// Next returns the owner that has the given members, or nil if none of them is at a site of o. A member with the site
// "" keeps the one that it has in o.
//
// The leader calls it with the sites of the current members. So the record follows a cluster whose nodes are replaced
// one by one, but never passes to a copy, all of whose sites are new.
func (o Owner) Next(members map[string]string) Owner {
	next, continues := Owner{}, false
	for id, site := range members {
		continues = continues || o.Has(site)
		if site != "" {
			next[id] = site
		} else if o[id] != "" {
			next[id] = o[id]
		}
	}

	if !continues {
		return nil
	}
	return next
}

// seal returns a record: a line of JSON, and a line with the checksum of the key and that JSON.
// The key is included, so that the bytes of another record don't pass.
func seal(key string, text []byte) []byte {
	return fmt.Appendf(nil, "%s\n%x\n", text, sha256.Sum256(append([]byte(key), text...)))
}

func write(ctx context.Context, c *cold.Client, key string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	b := seal(key, text)
	return c.Put(ctx, key, bytes.NewReader(b), int64(len(b)))
}

func read(ctx context.Context, c *cold.Client, key string, limit int64, value any) error {
	b, err := c.ReadPart(ctx, key, 0, limit)
	if err != nil {
		return err
	}

	text, _, _ := bytes.Cut(b, []byte("\n"))
	if !bytes.Equal(b, seal(key, text)) {
		return fmt.Errorf("read %s: %w", key, cold.ErrDamaged)
	}
	return json.Unmarshal(text, value)
}
