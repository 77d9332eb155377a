package repair

import (
	"fmt"
	"time"

	"chorale/internal/human"
)

// This file measures how a copy advances. The time that is left follows from how fast the missing bytes shrink, and not
// from how fast bytes arrive: a node can download at full speed while more goes missing.

const (
	// gainWindow is the time over which the rates are averaged.
	gainWindow = time.Minute
	// gainPatience is how long a copy must have been observed before it can count as not gaining.
	gainPatience = 30 * time.Second
)

// FetchStatus is the progress of fetching missing files.
type FetchStatus struct {
	Counts
	Missing      int   // files in the manifest that this node lacks
	MissingBytes int64 // their size
	PartialBytes int64 // the part of MissingBytes that is already downloaded
	AllBytes     int64 // size of all files that this node needs

	Limit      int64         // bytes per second, 0 for no limit
	Rate       float64       // bytes per second that have recently arrived
	Left       time.Duration // estimated time to finish, 0 if unknown
	NotGaining bool          // the missing bytes haven't shrunk recently
}

func (s FetchStatus) leftBytes() int64 { return s.MissingBytes - s.PartialBytes }

func (s FetchStatus) String() string {
	text := fmt.Sprintf("%.1f %% of the data is here, %d files (%s) are missing",
		100*(1-float64(s.leftBytes())/float64(max(s.AllBytes, 1))), s.Missing, human.Size(s.leftBytes()))
	switch {
	case s.NotGaining:
		text += fmt.Sprintf(", and the missing part isn't shrinking at a copy rate of %s/s", human.Size(int64(s.Rate)))
	case s.Left > 0:
		text += fmt.Sprintf(", %v left at %s/s", s.Left.Round(time.Second), human.Size(int64(s.Rate)))
	}
	return text
}

// FetchStatus returns the progress of fetching missing files. Files that this node is building, or reads from a twin,
// don't count as missing.
func (rp *Repairer) FetchStatus() FetchStatus {
	s := FetchStatus{Counts: rp.fetcher.Counts(), Limit: rp.o.FetchRate}
	for _, f := range rp.o.History.Files() {
		if f.Cold {
			continue
		}
		s.AllBytes += f.Bytes
		if f.Here || rp.o.Builds.IsBuilding(f.FileMeta) || rp.o.History.ReadsTwin(f.FileMeta) {
			continue
		}
		s.Missing++
		s.MissingBytes += f.Bytes
		begun, _ := rp.fetcher.downloads.Begun(f.FileMeta)
		s.PartialBytes += begun
	}

	rp.mu.Lock()
	defer rp.mu.Unlock()
	rp.samples.estimate(&s)
	return s
}

// samples are the states of a copy during the last gainWindow, oldest first.
type samples []sample

type sample struct {
	at             time.Time
	received, left int64 // bytes
}

// with returns the samples after a new one.
func (ss samples) with(now time.Time, s FetchStatus) samples {
	for len(ss) > 1 && now.Sub(ss[1].at) >= gainWindow {
		ss = ss[1:]
	}
	return append(ss, sample{now, s.Received, s.leftBytes()})
}

// estimate sets the fields Rate, Left and NotGaining.
func (ss samples) estimate(s *FetchStatus) {
	if len(ss) < 2 || s.Missing == 0 {
		return
	}

	oldest, newest := ss[0], ss[len(ss)-1]
	observed := newest.at.Sub(oldest.at)
	s.Rate = float64(newest.received-oldest.received) / observed.Seconds()

	const longest = 365 * 24 * time.Hour // which also prevents an overflow
	if gained := oldest.left - newest.left; gained > 0 {
		s.Left = time.Duration(min(float64(observed)*float64(s.leftBytes())/float64(gained), float64(longest)))
	} else {
		s.NotGaining = observed >= gainPatience
	}
}
