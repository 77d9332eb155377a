package replica

import "time"

// sites returns the site of each member, or "" for one that hasn't recently reported that it follows this node.
//
// A site identifies where a data directory is, and differs for a copy of it. The leader records the sites in the
// object store. Only nodes at those sites may delete objects, so a clone of the cluster can't destroy the original's.
// A member with "" keeps the site that is recorded for it, so it doesn't lose its right while it is down.
func (r *Replica) sites() map[string]string {
	sites := map[string]string{}
	reports := r.voters.Reports()
	for _, s := range r.raft.Servers() {
		sites[string(s.ID)] = ""
		if report := reports[s.ID]; report.Fresh(time.Now()) && report.Leader == r.ID() {
			sites[string(s.ID)] = report.Site
		}
	}

	sites[string(r.ID())] = r.env.Site
	return sites
}
