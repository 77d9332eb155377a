package monitor

import (
	"cmp"
	"slices"

	"chorale/api"
	"chorale/segments"
)

// This file describes the data files for the console. A run is the files that cover one range of seqs, and each of
// them, a store, has a part of the topics. The tier of a run says how often its messages were merged.

// listedRuns limits the runs in a layout.
const listedRuns = 32

// Layout describes the files of a manifest: all tiers, the runs around one run, and the stores of that run. The run is
// the one that has the seq. If no run has it, Layout chooses the newest run of the highest tier.
func Layout(files []segments.FileState, seq uint64) *api.Layout {
	out, runs := new(api.Layout), sortedRuns(files)
	if len(runs) == 0 {
		return out
	}

	out.Tiers = tiers(runs)
	has := func(r *api.SortedRun) bool { return r.FirstSeq <= seq && seq <= r.LastSeq }
	if !slices.ContainsFunc(runs, has) {
		seq = out.Tiers[0].LastSeq
	}
	out.Run = runs[slices.IndexFunc(runs, has)]

	runs = slices.DeleteFunc(runs, func(r *api.SortedRun) bool { return r.Tier != out.Run.Tier })
	from := max(min(slices.Index(runs, out.Run)-listedRuns/2, len(runs)-listedRuns), 0)
	out.Runs = runs[from:min(from+listedRuns, len(runs))]

	for _, f := range files {
		if f.First == out.Run.FirstSeq {
			out.Stores = append(out.Stores, &api.StoreFile{Store: Store(f.FileMeta), Place: place(f)})
		}
	}
	return out
}

// Store describes a data file.
func Store(f segments.FileMeta) *api.Store {
	return &api.Store{
		FirstTopic: f.FirstTopic, LastTopic: f.LastTopic,
		Topics: uint64(f.Topics), Messages: f.Messages, Bytes: uint64(f.Bytes),
	}
}

// Amount describes an estimate.
func Amount(a segments.Amount) *api.Amount {
	return &api.Amount{Estimate: a.Estimate, Low: a.Low, High: a.High}
}

// place says where the node can read a file: on its own disk (Here), in the object store (Stored), or both.
func place(f segments.FileState) api.StoreFile_Place {
	switch {
	case f.Here && f.Stored:
		return api.StoreFile_BOTH
	case f.Here:
		return api.StoreFile_LOCAL
	case f.Stored:
		return api.StoreFile_COLD
	}
	return api.StoreFile_MISSING
}

// sortedRuns sums up the files of each range, oldest first.
func sortedRuns(files []segments.FileState) (runs []*api.SortedRun) {
	for i, f := range files {
		if f.Jump() { // only a placeholder for skipped seqs
			continue
		}
		if i == 0 || f.First != files[i-1].First {
			runs = append(runs, &api.SortedRun{
				Tier: uint32(f.Tier), FirstSeq: f.First, LastSeq: f.Last, Size: new(api.FilesSize),
				FirstTime: api.Timestamp(f.FirstTime), LastTime: api.Timestamp(f.LastTime),
			})
		}
		addFile(runs[len(runs)-1].Size, f)
	}
	return runs
}

func addFile(size *api.FilesSize, f segments.FileState) {
	size.Files++
	size.Messages += f.Messages
	size.Bytes += uint64(f.Bytes)
	if f.Here {
		size.LocalBytes += uint64(f.Bytes)
	}
	if f.Stored {
		size.ObjectBytes += uint64(f.Bytes)
	}
}

// tiers sums up the runs of each tier, highest first.
func tiers(runs []*api.SortedRun) (out []*api.Tier) {
	for _, r := range runs {
		i := slices.IndexFunc(out, func(t *api.Tier) bool { return t.Tier == r.Tier })
		if i < 0 {
			i = len(out)
			out = append(out, &api.Tier{Tier: r.Tier, Size: new(api.FilesSize)})
		}

		t, size := out[i], out[i].Size
		t.Runs++
		t.LastSeq = r.LastSeq
		size.Files += r.Size.Files
		size.Messages += r.Size.Messages
		size.Bytes += r.Size.Bytes
		size.LocalBytes += r.Size.LocalBytes
		size.ObjectBytes += r.Size.ObjectBytes
	}

	slices.SortFunc(out, func(a, b *api.Tier) int { return cmp.Compare(b.Tier, a.Tier) })
	return out
}
