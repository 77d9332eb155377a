package replica

import "time"

// sites implements repair.ObjectOptions.Sites.
func (r *Replica) sites() map[string]string {
	sites, reports := map[string]string{}, r.voters.Reports()
	for _, s := range r.raft.Servers() {
		sites[string(s.ID)] = ""
		if report := reports[s.ID]; report.Fresh(time.Now()) && report.Leader == r.ID() {
			sites[string(s.ID)] = report.Site
		}
	}
	sites[string(r.ID())] = r.env.Site
	return sites
}
