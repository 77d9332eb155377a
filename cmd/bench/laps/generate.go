package laps

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
)

// This file generates the default stream of the benchmarks, -shape bursts. It builds one lap, which the stream repeats
// to any length. Each lap begins with one message of the topic Quiet, for measuring a reader of a rare topic. The
// argument random is the number of random bytes that are added to each payload.

const (
	// maxTopics keeps the payloads of a generated lap below 4 GiB.
	maxTopics        = 50_000_000
	messagesPerTopic = 4
	maxDepth         = 10
	meanBurst        = 8
)

var words = []string{"orders", "prices", "risk", "fills", "audit", "users", "eu", "us", "logs", "quotes", "jobs", "web"}

// Generate returns a stream with the given number of topics, besides Quiet. Its tree is deep and uneven. Messages come
// in bursts to neighbouring topics. Each topic has a message in each lap, and a few topics are very busy. The same
// arguments always give the same stream.
func Generate(topics, random int) *Stream {
	b := newBuilder(random)
	rng := rand.New(rand.NewPCG(1, 1))
	var ids []uint32
	growTree(rng, "", topics, 0, func(name string) { ids = append(ids, b.intern(name)) })

	// Divide the topics into groups of neighbours. A burst has one message for each topic of a group.
	var groups [][]uint32
	for len(ids) > 0 {
		n := min(1+int(rng.ExpFloat64()*meanBurst), len(ids))
		groups = append(groups, ids[:n])
		ids = ids[n:]
	}

	// Each group gets one full burst. The other bursts favour a few groups, which makes their topics busy.
	shuffle(rng, groups)
	bursts := slices.Clone(groups)
	for left := (messagesPerTopic - 1) * topics; left > 0; {
		rank := int(math.Pow(float64(len(groups)), rng.Float64())) - 1 // Zipf's law
		burst := groups[rank][:min(1+rng.IntN(len(groups[rank])), left)]
		bursts = append(bursts, burst)
		left -= len(burst)
	}

	shuffle(rng, bursts)
	for _, burst := range bursts {
		payload := fmt.Sprintf("%012x", rng.Uint64()>>16)
		for _, id := range burst {
			b.add(id, payload)
		}
	}
	return b.finish()
}

func shuffle[T any](rng *rand.Rand, s []T) {
	rng.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] })
}

// growTree passes n new topics with the given prefix to add.
func growTree(rng *rand.Rand, prefix string, n, depth int, add func(name string)) {
	for i, left := 0, n; left > 0; i++ {
		name := fmt.Sprintf("%s%s-%d", prefix, words[rng.IntN(len(words))], i)
		// Most children are small, and a few have up to a third of the parent's topics.
		size := min(int(float64(n)/3*math.Pow(rng.Float64(), 4)), left)
		if size < 2 || depth == maxDepth-1 {
			add(name)
			left--
			continue
		}
		growTree(rng, name+"/", size, depth+1, add)
		left -= size
	}
}
