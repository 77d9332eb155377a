package client

import (
	"testing"

	"chorale/api"
	"chorale/internal/certs"
	"chorale/internal/message"
)

// TestConstants compares the constants that the documentation spells out with those of the protocol.
func TestConstants(t *testing.T) {
	for _, pair := range [][2]string{
		{HeaderPublisher, message.PublisherHeader},
		{HeaderClaimedPublisher, message.ClaimedPublisherHeader},
		{HeaderOrigin, message.OriginHeader},
		{HeaderError, api.HeaderError},
		{HeaderGroup, api.HeaderGroup},
		{HeaderTopic, api.HeaderTopic},
		{HeaderSeq, api.HeaderSeq},
		{string(CauseExpired), api.CauseExpired},
		{string(CauseReplaced), api.CauseReplaced},
		{string(CauseDeleted), api.CauseDeleted},
		{SystemRoots, certs.SystemRoots},
		{LossNone.String(), "none"},
		{LossSoon.String(), "soon"},
		{LossPossible.String(), "possible"},
		{LossCertain.String(), "certain"},
	} {
		if pair[0] != pair[1] {
			t.Errorf("got %q, want %q", pair[0], pair[1])
		}
	}
}
