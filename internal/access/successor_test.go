package access

import (
	"fmt"
	"strings"
	"testing"

	"chorale/internal/must"
)

// TestWhoGetsTheProducers plays histories of steps "CREATOR+NAME" and "REVOKER-NAME". The creator "" is Root. All
// tokens named app expire between two steps.
func TestWhoGetsTheProducers(t *testing.T) {
	const kept, fresh, refused = "kept", "fresh", "refused"
	for steps, want := range map[string]string{
		"+app +app":                             kept,
		"+app -app +app":                        kept,
		"+app -app +app -app +app":              kept,
		"+ops +app ops+app":                     kept,
		"+ops ops+app -ops +app":                kept,
		"+team team+app team+app":               kept,
		"+team team+app -app team+app":          kept,
		"+team team+app -team +team team+app":   kept,
		"+team +app -app team+app -app +app":    kept,
		"+team +app -app team+app":              fresh,
		"+team team+app -app +app":              fresh,
		"+team +rival team+app -app rival+app":  fresh,
		"+team team+app -team +rival rival+app": fresh,

		// The second token named team isn't the operator's.
		"+team +rival team+app -team rival+team team+app": fresh,

		"+team team+app +app":             refused,
		"+team team+sub sub+app team+app": refused,
		"+team +rival team+app rival+app": refused,
	} {
		h := newHistory(t)
		var first, got string
		for i, step := range strings.Fields(steps) {
			if by, name, ok := strings.Cut(step, "-"); ok {
				h.do(by, Change{Revoke: name, KeepProducers: true})
				continue
			}

			by, name, _ := strings.Cut(step, "+")
			now := int64(i + 1)
			switch name {
			case "ops":
				h.do(by, creation(name, "**", 0, now))
			case "app":
				err := h.try(by, creation(name, "x/**", now+1, now))
				switch owner := h.policy.byName[name].ProducerOwner(); {
				case err != nil:
					must.Fail(t, err, ErrInvalid)
					got = refused
				case first == "":
					first = owner
				case owner == first:
					got = kept
				default:
					got = fresh
				}
			default:
				h.do(by, creation(name, "x/**", 0, now))
			}
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", steps, got, want)
		}
	}
}

// TestLogOfLevel1PassesOnNoProducers replays entries without KeepProducers. Their batches had the new token's IDs.
func TestLogOfLevel1PassesOnNoProducers(t *testing.T) {
	h := newHistory(t)
	again := Change{Create: &Token{Name: "app", Hash: "app", Expires: 1}, Now: 1}
	for _, c := range []Change{again, again, {Revoke: "app"}, again} {
		h.do("", c)
		must.Equal(t, len(h.policy.predecessors), 0)
	}
	must.Equal(t, h.policy.byName["app"].ProducerOwner(), "4")
}

func TestFleetKeepsTheProducersOfEachCertificate(t *testing.T) {
	h := newHistory(t)
	for range 2 {
		h.do("", Change{Create: &Token{Name: "sensor-*", Expires: 1}, Now: 1, KeepProducers: true})
		must.Equal(t, h.policy.ByCertificate("sensor-12").ProducerOwner(), "1.sensor-12")
	}
}

func TestFullTableKeepsTheProducers(t *testing.T) {
	tokens := []*Token{{ID: 1, Name: "app", Hash: "app", Expires: 1}}
	var removed []predecessor
	for id := 2; id <= maxEntries; id++ {
		tokens = append(tokens, &Token{ID: ID(id), Name: fmt.Sprint(id), Hash: fmt.Sprint(id), Expires: 2})
		removed = append(removed, predecessor{Name: fmt.Sprint("removed", id), Origin: ID(maxEntries + id)})
	}
	h := &history{T: t, policy: newPolicy(tokens, nil, Quota{}), index: 3 * maxEntries}
	h.policy.predecessors = removed

	h.do("", creation("evicts-app", "x/**", 0, 2))
	must.Equal(t, h.policy.ByID(1) == nil, true)
	h.do("", creation("app", "x/**", 0, 2))
	must.Equal(t, h.policy.byName["app"].ProducerOwner(), "1")
	must.Equal(t, len(h.policy.predecessors) <= maxEntries, true)
}
