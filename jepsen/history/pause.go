package history

import "time"

// Pause is a time in which one client waited for the cluster. Reports show it, and checkers ignore it.
type Pause struct {
	Client string `json:"client"` // describes it
	// From and To are real times since the start of the run.
	From time.Duration `json:"from"`
	To   time.Duration `json:"to"`
}

// ShortestPause is the length below which a wait doesn't count as a pause.
const ShortestPause = 100 * time.Millisecond

// Pause records a wait, unless it is shorter than ShortestPause.
func (r *Recorder) Pause(p Pause) {
	if p.To-p.From < ShortestPause {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Pauses = append(r.h.Pauses, p)
}
