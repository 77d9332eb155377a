package kafka

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// rememberedKeys is how many of the most recent keys keyOrder knows at least. It knows up to twice as many.
const rememberedKeys = 200_000

// keyOrder finds the keys that may not end with their newest value. The merge can't prevent them. If one partition has
// x at time 9 and then k at 1, and another has k at 5, the merge gives k at 5, x at 9, and k at 1.
type keyOrder struct {
	seed          maphash.Seed
	recent, older map[uint64]newestRecord // by the hash of the key
}

// newestRecord is the last record of a key whose place was certain.
type newestRecord struct {
	time      int64
	partition int32
	doubted   bool // a record of another partition has followed it, without a later time
}

// doubts are the keys of one source whose last record may not be their newest.
type doubts struct {
	Keys     int      `json:"keys"`
	Examples []string `json:"examples"` // the topics of some of them
}

// note updates the doubts of a partition's source for a record that is stored in the topic of its key.
func (o *keyOrder) note(p *partition, r *record, topic string) {
	if o.recent == nil || len(o.recent) == rememberedKeys {
		o.recent, o.older = map[uint64]newestRecord{}, o.recent
	}
	hash := maphash.Comparable(o.seed, [2]string{p.source.name, topic})
	newest, known := o.recent[hash]
	if !known {
		newest, known = o.older[hash]
	}

	d := &p.source.doubts
	doubted := known && newest.partition != p.number && r.time <= newest.time
	switch {
	case doubted && !newest.doubted:
		d.Keys++
		if len(d.Examples) < maxNamedRecords {
			d.Examples = append(d.Examples, topic)
		}
	case !doubted && newest.doubted:
		d.Keys--
		d.Examples = slices.DeleteFunc(d.Examples, func(example string) bool { return example == topic })
	}

	if !doubted {
		newest.time, newest.partition = r.time, p.number
	}
	newest.doubted = doubted
	o.recent[hash] = newest
}

// reportDoubts fails if a key may not end with its newest value. An import that follows only warns, because a later
// record can end the doubt. Its checkpoint makes the last run of a cut-over fail.
func (im *Import) reportDoubts() error {
	for _, s := range im.reader.sources {
		if s.doubts.Keys == 0 || s.warnedOfDoubts {
			continue
		}

		text := fmt.Sprintf("the import can't know the newest value of %d of the keys of %s, such as those in [%s]. "+
			"The last record of each isn't later than one in another partition",
			s.doubts.Keys, s.name, strings.Join(s.doubts.Examples, ", "))
		if !im.Follow && !im.AllowGaps {
			return fmt.Errorf("%s. All records are stored: check these topics, and then add --allow-gaps once", text)
		}
		im.Notify("warning: " + text)
		s.warnedOfDoubts = true
	}
	return nil
}
