package history

import "chorale/internal/verify"

// ExpiredOf converts a gap that the Go client has reported.
func ExpiredOf(e verify.Expired) Expired {
	return Expired{
		Topic: e.Topic, After: e.After, Last: e.Last, Forgotten: e.Forgotten,
		Replaced: e.Cause == verify.CauseReplaced, Deleted: e.Cause == verify.CauseDeleted,
	}
}
