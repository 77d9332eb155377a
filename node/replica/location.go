package replica

import (
	"fmt"
	"time"
)

// Directory identifies the data directory, as INCARNATION/INODE. A copy of its files has the same first part and
// another second part; see disk.Location.
func (r *Replica) Directory() string {
	return fmt.Sprintf("%016x/%s", uint64(r.settings.Incarnation), r.env.Location.Directory)
}

// sites implements repair.ObjectOptions.Sites.
func (r *Replica) sites() map[string]string {
	sites, reports := map[string]string{}, r.voters.Reports()
	for _, s := range r.raft.Servers() {
		sites[string(s.ID)] = ""
		if report := reports[s.ID]; report.Fresh(time.Now()) && report.Leader == r.ID() {
			sites[string(s.ID)] = report.Site
		}
	}
	sites[string(r.ID())] = r.env.Location.Site
	return sites
}
