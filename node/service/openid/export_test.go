package openid

import "time"

// SetPause changes the least time between two fetches. Call it before Run.
func (p *Provider) SetPause(d time.Duration) { p.pause = d }
