package api

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"regexp"
)

// A publisher that takes over a producer opens it with a higher number, its instance. The cluster then refuses the
// batches of lower instances, so a program that was replaced can store nothing more.

// MaxInstance is the highest instance of a producer. JavaScript can't represent higher integers exactly.
const MaxInstance = 1<<53 - 1

// NextInstance returns an instance that takes over from the current one. The step is random, so that two programs that
// start at the same time get different instances. It is above 1,024, so that it outbids a client that adds 1 to its own
// instance to fence a request whose outcome it doesn't know.
func NextInstance(current uint64) uint64 { return current + 1<<10 + rand.Uint64N(1<<20) + 1 }

var producerName = regexp.MustCompile(`^[!-~]{1,255}$`)

// NamedProducer returns the ID of a producer: the first 16 bytes of the SHA-256 of its name.
// All clients must derive it in this way, so that a name means the same producer in each of them.
func NamedProducer(name string) ([16]byte, error) {
	if !producerName.MatchString(name) {
		return [16]byte{}, fmt.Errorf("producer %.80q: want 1 to 255 printable ASCII characters without spaces", name)
	}
	sum := sha256.Sum256([]byte(name))
	return [16]byte(sum[:]), nil
}
