package fence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
)

// Pin keeps objects from being deleted, because a backup or a restored cluster needs them.
//
// A pin is a record in the object store, because a backup can't reach the cluster that deletes. Pinned objects may have
// messages that were erased later. So an erasure waits for the pin's owner to replace it, but only until a deadline.
type Pin struct {
	Name     string    `json:"-"`
	PinnedBy string    `json:"pinned_by"` // for people, such as "the backup at host:/backup"
	Time     time.Time `json:"time"`      // when its owner last replaced the pin
	// Erasure is the newest batch of erasures whose messages the objects are known not to have.
	Erasure uint64   `json:"erasure"`
	Keys    []string `json:"keys"`
}

var pinName = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)

// IsPinName reports whether a pin can have this name.
func IsPinName(name string) bool { return pinName.MatchString(name) }

func pinKey(name string) string      { return Dir + "/" + name + ".pin" }
func deadlineKey(name string) string { return Dir + "/" + name + ".deadline" }

// Borrowed returns the pin for the objects that a restored cluster has yet to copy.
// It starts with the objects of the original cluster, which could otherwise delete them.
func Borrowed(cluster string, b manifest.Bucket) Pin {
	p := Pin{Name: "cluster-" + cluster, PinnedBy: "the restored cluster " + cluster, Time: time.Now().UTC()}
	for _, o := range b.Objects {
		if !manifest.Owns(cluster, o.Key) {
			p.Keys = append(p.Keys, o.Key)
		}
	}
	return p
}

// Pins returns all pins of a store, sorted by name. It fails if one is damaged, because that one may list any object.
func Pins(ctx context.Context, c *cold.Client) (pins []Pin, err error) {
	sizes, err := c.List(ctx, Dir)
	for _, key := range slices.Sorted(maps.Keys(sizes)) {
		p := Pin{Name: strings.TrimSuffix(path.Base(key), ".pin")}
		if !IsPinName(p.Name) || key != pinKey(p.Name) {
			continue
		}

		switch err := p.read(ctx, c, sizes[key]); {
		case err == nil:
			pins = append(pins, p)
		case errors.Is(err, cold.ErrDamaged):
			return nil, fmt.Errorf("%w: if that lasts, run chorale objects --unpin %s", err, p.Name)
		case !errors.Is(err, objects.ErrNotFound):
			return nil, err
		}
	}
	return pins, err
}

// read fills in a pin that has a name. The pin may have grown since it was listed with the given size.
func (p *Pin) read(ctx context.Context, c *cold.Client, size int64) error {
	return read(ctx, c, pinKey(p.Name), min(2*size+maxRecordBytes, maxPinBytes), p)
}

// Replace stores a pin in place of the one with the same name. If the pin has no keys, Replace removes it.
func (p Pin) Replace(ctx context.Context, c *cold.Client) error {
	if len(p.Keys) == 0 {
		_, err := Unpin(ctx, c, p.Name)
		return err
	}
	p.Keys = slices.Compact(slices.Sorted(slices.Values(p.Keys)))
	return write(ctx, c, pinKey(p.Name), p)
}

// Add is like Replace, but the stored pin keeps its keys and its deadline.
func (p Pin) Add(ctx context.Context, c *cold.Client) error {
	if len(p.Keys) == 0 {
		return nil
	}
	sizes, err := c.List(ctx, Dir)
	if err != nil {
		return err
	}

	old := Pin{Name: p.Name}
	switch err := old.read(ctx, c, sizes[pinKey(p.Name)]); {
	case err == nil:
		p.Time = old.Time
		p.Erasure = min(p.Erasure, old.Erasure)
		p.Keys = append(old.Keys, p.Keys...)
	case !cold.IsBad(err):
		return err
	}
	return p.Replace(ctx, c)
}

// Unpin removes a pin, and reports whether it existed.
func Unpin(ctx context.Context, c *cold.Client, name string) (existed bool, err error) {
	if !IsPinName(name) {
		return false, nil
	}
	if _, err := c.ReadPart(ctx, pinKey(name), 0, 1); errors.Is(err, objects.ErrNotFound) {
		return false, nil
	} else if err != nil {
		return false, err
	}

	if err := c.Delete(ctx, pinKey(name)); err != nil {
		return true, err
	}
	return true, c.Delete(ctx, deadlineKey(name))
}

// Deadline returns until when erasures wait for a pin. The first call after Replace sets it to the proposed time. The
// deadline has its own record, so that setting it can't undo what the pin's owner writes at the same moment.
func (p Pin) Deadline(ctx context.Context, c *cold.Client, proposed time.Time) (time.Time, error) {
	var d struct {
		Pin   time.Time `json:"pin"`
		Until time.Time `json:"until"`
	}
	switch err := read(ctx, c, deadlineKey(p.Name), maxRecordBytes, &d); {
	case err == nil && d.Pin.Equal(p.Time):
		return d.Until, nil
	case err != nil && !cold.IsBad(err):
		return time.Time{}, err
	}

	d.Pin, d.Until = p.Time, proposed.UTC()
	return d.Until, write(ctx, c, deadlineKey(p.Name), d)
}

// PinnedKeys returns the set of the keys that the pins have.
func PinnedKeys(pins []Pin) map[string]bool {
	pinned := map[string]bool{}
	for _, p := range pins {
		for _, key := range p.Keys {
			pinned[key] = true
		}
	}
	return pinned
}
