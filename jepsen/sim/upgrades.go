package sim

import (
	"time"

	"chorale/raftfsm"
	"chorale/segments"

	"github.com/klauspost/compress/zstd"
)

// This file simulates rolling upgrades. All machines run the same code, but they differ in the feature level (the
// version of the log format) that they announce, and in how they compress data files.

// nextVersion is the feature level of a future version. In some runs, the machines start with the current version and
// are upgraded one by one.
var nextVersion = raftfsm.NewestFeatures() + 1

// version returns the feature level for the machine's next start. It may randomly upgrade the machine first. The caller
// must hold m.starting.
func (m *machine) version() raftfsm.FeatureLevel {
	version := raftfsm.FeatureLevel(m.features.Load())
	if version == 0 {
		version = m.c.plan.earliest
	} else if version < m.c.plan.latest && m.c.rng("upgrade", m.starts*nodes+m.index).IntN(2) == 0 {
		version = m.c.plan.latest
		m.c.note("%s is upgraded", m.name)
		m.c.saw("a machine was upgraded")
	}
	m.features.Store(uint32(version))
	return version
}

// compressors stand for builds that write the same content as different bytes: this one, one with longer frames, and
// one that never saves enough.
// They make the nodes build twins, and all must still end up with the same files.
var compressors = [nodes]segments.Compressor{
	nil, compressorWithChecksums(), func(src, dst []byte) []byte { return append(dst, src...) },
}

func compressorWithChecksums() segments.Compressor {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithEncoderCRC(true), zstd.WithWindowSize(128<<10))
	if err != nil {
		panic(err) // the options are valid
	}
	e.EncodeAll([]byte{0}, nil) // the first call makes a channel, which must not belong to a bubble
	return e.EncodeAll
}

// compressor returns the compressor for the machine's next start. In a third of the runs, each machine has its own, but
// sometimes starts with that of another. The caller must hold m.starting.
func (m *machine) compressor() segments.Compressor {
	if m.c.rng("builds", 0).IntN(3) > 0 {
		return nil
	}

	build := (m.index + pick(m.c.rng("build", m.starts*nodes+m.index), 0, 0, 0, 0, 1, 2)) % nodes
	m.c.note("%s has compressor %d", m.name, build)
	m.c.sawIf(build > 0, "a machine had another compressor")
	return compressors[build]
}

// checkFeatures waits until the cluster uses the highest feature level that all machines support. A level that is too
// high needs no check here: it would make a node exit, and that exit is already a finding.
func (c *cluster) checkFeatures() {
	want := nextVersion
	for _, m := range c.machines {
		want = min(want, raftfsm.FeatureLevel(m.features.Load()))
	}

	var got raftfsm.FeatureLevel
	for deadline := time.Now().Add(settleWithin); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		got = want
		for _, m := range c.machines {
			if p := m.process(); p != nil && p.replica.State().View().Features != want {
				got = p.replica.State().View().Features
			}
		}
		if got == want {
			return
		}
	}
	c.found("features", "the feature level is %d, but the highest level that all nodes support is %d", got, want)
}
