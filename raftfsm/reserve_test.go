package raftfsm

import (
	"reflect"
	"testing"

	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/raftfsm/members"
	"chorale/segments"
)

// TestPurposeOfEachCommand repeats the decisions of the table of commands, so that a change needs a second thought.
func TestPurposeOfEachCommand(t *testing.T) {
	want := map[Purpose][]any{
		Ordinary:   {OpenProducer{}, Settings{}, access.Change{Create: &access.Token{}}},
		KeepsAlive: {Genesis{}, members.Change{}, RaiseFeatures{}},
		Protects: {
			access.Change{Revoke: "leaked"}, access.Change{Rotate: &access.Rotation{}}, access.Change{Limit: &access.Limit{}},
			access.Change{Certificates: &access.CertificateChange{}}, RecordBackup{},
		},
		FreesSpace: {
			BeginErasures{}, CancelJob{}, Delete{}, DropFiles{}, EndRewrite{}, Expire{}, FinishErasures{},
			Forget{}, Recount{}, Release{}, SetRetention{}, SetRules{}, Survey{}, Trim{}, TrimTopics{},
			segments.Edit{}, segments.Job{}, segments.ObjectEdit{},
		},
	}

	tested := map[reflect.Type]bool{}
	for purpose, list := range want {
		must.Equal(t, purpose.MayUseReserve(), purpose != Ordinary)
		for _, c := range list {
			tested[reflect.TypeOf(c)] = true
			if got := PurposeOf(Encode(c)); got != purpose {
				t.Errorf("%T%+v has purpose %d, want %d", c, c, got, purpose)
			}
		}
	}

	for kind, c := range commands {
		if c.of != nil && !tested[c.of] {
			t.Errorf("kind %d (%v) is missing here: decide whether it may use the disk reserve", kind, c.of)
		}
	}
}

func TestReserveIsRefusedByDefault(t *testing.T) {
	var undecided Purpose
	must.Equal(t, undecided.MayUseReserve(), false)

	unknownKind := appendEntryHead(nil, byte(len(commands)))
	closesTime := EncodePublish(Clock{}, nil)
	for _, entry := range [][]byte{nil, unknownKind, closesTime, EncodePublish(Clock{}, sampleBatches())} {
		must.Equal(t, PurposeOf(entry), Ordinary)
	}
}
