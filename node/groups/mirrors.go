package groups

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
	"unicode"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/failure"
	"chorale/node/registers"
	"chorale/raftfsm"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// A mirror is like a group with one slot, but its position belongs to another cluster. It has two registers, so that
// the commits of a busy instance can't keep another one from taking over. Their keys end with the mirror's name in
// hexadecimal, which keeps the order of the names.

// maxLabelBytes limits the ID and the name of an instance, and the ID of a source.
const maxLabelBytes = 100

// Refusals that concern mirrors. A mirror also uses ErrClaimLost, ErrPositionDiffers and ErrFull.
var (
	ErrNoMirror      = errors.New("no such mirror")
	ErrMirrorDiffers = errors.New("the mirror exists with other settings")
)

// Mirror says what is copied from another cluster into this one, and by which instance. See api.Mirror.
type Mirror struct {
	Name     string    `json:"name"`
	Source   string    `json:"source"`
	Filters  []string  `json:"filters"` // from Canonical
	Prefix   string    `json:"prefix,omitzero"`
	Instance string    `json:"instance"`
	Owner    string    `json:"owner,omitzero"`
	Began    uint64    `json:"began,omitzero"`
	Held     bool      `json:"held,omitzero"` // it has had a hold, so Began is final
	Hold     string    `json:"hold"`
	Token    access.ID `json:"token,omitzero"` // with which the instance has opened it
	Copied   Copied    `json:"-"`

	version uint64 // of the register
}

// Copied is the progress of a mirror.
type Copied struct {
	Position string `json:"position"` // in its short form
	Seq      uint64 `json:"seq"`      // of Position
	Messages uint64 `json:"messages"`
	Moved    int64  `json:"moved"` // ns since 1970 UTC
	Omitted  uint64 `json:"omitted,omitzero"`

	// Deleted is the source's seq of the newest deletion, and Part its last part that is stored.
	Deleted  uint64             `json:"deleted,omitzero"`
	Part     uint32             `json:"part,omitzero"`
	Kept     uint64             `json:"kept,omitzero"`      // see api.Mirror.KeptSeq
	Erasures []MirroredErasures `json:"erasures,omitempty"` // those that may not be done, oldest first

	version uint64 // of the register
}

func mirrorKey(name string) string { return registers.Mirrors + hex.EncodeToString([]byte(name)) }

func copiedKey(name string) string { return registers.Copied + hex.EncodeToString([]byte(name)) }

func (m Mirror) write() message.Write {
	return message.Write{Key: mirrorKey(m.Name), Value: registers.Encode(m), Expected: &m.version}
}

// move returns the write that stores a position and counts messages. The position must belong to the mirror's source
// and filters.
func (m Mirror) move(p verify.Position, messages int, now int64) (message.Write, error) {
	if err := p.CheckFilters(m.Filters); err != nil {
		return message.Write{}, fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	if p.Cluster != m.Source {
		return message.Write{}, fmt.Errorf("%w: the position isn't one of cluster %s", failure.ErrInvalid, m.Source)
	}
	m.Copied.Position, m.Copied.Seq, m.Copied.Moved = p.Short().String(), p.Seq, now
	m.Copied.Messages += uint64(messages)
	return m.writeCopied(), nil
}

func (m Mirror) writeCopied() message.Write {
	return message.Write{Key: copiedKey(m.Name), Value: registers.Encode(m.Copied), Expected: &m.Copied.version}
}

// Copies returns the filters for the mirror's topics in this cluster.
func (m Mirror) Copies() (filters []string) {
	for _, f := range m.Filters {
		filters = append(filters, topic.PrefixedFilters(m.Prefix, f)...)
	}
	return filters
}

// unchanged returns the write that fails if another instance has taken over.
func (m Mirror) unchanged() message.Write {
	return message.Write{Key: mirrorKey(m.Name), Expected: &m.version, CheckOnly: true}
}

// mirrorOf is like Mirror, but fails unless the instance is the current one.
func (s State) mirrorOf(name, instance string) (Mirror, error) {
	m, err := s.Mirror(name)
	if err == nil && (m.Instance != instance || instance == "") {
		return m, m.fenced()
	}
	return m, err
}

// Mirror returns the mirror with this name. The error wraps ErrNoMirror if there is none.
func (s State) Mirror(name string) (Mirror, error) {
	config, _ := s.registers.Get(mirrorKey(name))
	if config.Version == 0 {
		return Mirror{}, fmt.Errorf("%w: %s was deleted, or has never run", ErrNoMirror, name)
	}
	copied, _ := s.registers.Get(copiedKey(name))
	m := Mirror{version: config.Version, Copied: Copied{version: copied.Version}}
	if err := errors.Join(registers.Decode(config.Value, &m), registers.Decode(copied.Value, &m.Copied)); err != nil {
		return Mirror{}, fmt.Errorf("the registers of the mirror %s can't be read: %w", name, err)
	}
	return m, nil
}

// MirrorNames ranges over the names of all mirrors, in order.
func (s State) MirrorNames() iter.Seq[string] {
	return func(yield func(string) bool) {
		for key := range s.registers.Below(registers.Mirrors) {
			name, err := hex.DecodeString(strings.TrimPrefix(key, registers.Mirrors))
			if err == nil && !yield(string(name)) {
				return
			}
		}
	}
}

// OpenMirror makes wanted.Instance the only instance that can commit, if the current one is "replaces". If there is no
// mirror and replaces is "", it creates the mirror at the start. It returns the mirror as the new instance finds it.
// An instance that replaces itself says that the hold exists. The first time, that can raise Began.
func (gs *Groups) OpenMirror(
	ctx context.Context, write Write, wanted Mirror, replaces string, start verify.Position,
) (m Mirror, err error) {
	wanted.Source = start.Cluster
	if err := wanted.check(); err != nil {
		return m, err
	}
	decide := func(s State) (registers.Change, error) {
		m, err = s.Mirror(wanted.Name)
		switch {
		case errors.Is(err, ErrNoMirror) && replaces == "":
			first, err := wanted.move(start, 0, gs.o.Now().UnixNano())
			return registers.Change{Writes: []message.Write{wanted.write(), first}}, err
		case err != nil:
			return registers.Change{}, err
		case m.Source != wanted.Source || !slices.Equal(m.Filters, wanted.Filters) || m.Prefix != wanted.Prefix:
			return registers.Change{}, fmt.Errorf("%w: %s has the source %s, the filters %s and the prefix %q",
				ErrMirrorDiffers, m.Name, m.Source, m.Filters, m.Prefix)
		case m.Instance == wanted.Instance && m.Instance == replaces && !m.Held:
			m.Began, m.Held = max(m.Began, wanted.Began), true
		case m.Instance == wanted.Instance:
			return registers.Change{}, nil
		case m.Instance != replaces:
			return registers.Change{}, m.fenced()
		}
		m.Instance, m.Owner, m.Token = wanted.Instance, wanted.Owner, wanted.Token
		return registers.Change{Writes: []message.Write{m.write()}}, nil
	}
	if _, err := gs.update(ctx, write, decide); err != nil {
		return Mirror{}, err
	}
	_, err = gs.update(ctx, write, decide) // only now is the position final
	return m, err
}

// check applies the rules for the fields that a caller chooses.
func (m Mirror) check() error {
	if m.Instance == "" || max(len(m.Instance), len(m.Owner), len(m.Source)) > maxLabelBytes {
		return fmt.Errorf("%w: the instance must have 1 to %d bytes, and the owner and the source's ID at most as many",
			failure.ErrInvalid, maxLabelBytes)
	}
	if !message.IsClusterID(m.Source) || strings.ContainsFunc(m.Instance+m.Owner, unicode.IsControl) {
		return fmt.Errorf("%w: the source's ID can have only digits and small letters, and the instance and the owner "+
			"no control characters", failure.ErrInvalid)
	}
	if m.Prefix == "" {
		return nil
	}
	if err := topic.Validate(m.Prefix); err != nil {
		return fmt.Errorf("%w: the prefix: %w", failure.ErrInvalid, err)
	}
	return nil
}

func (m Mirror) fenced() error {
	if m.Instance == "" {
		return fmt.Errorf("%w: %s is being deleted", ErrNoMirror, m.Name)
	}
	return fmt.Errorf("%w: another instance of the mirror %s has taken over (%s)", ErrClaimLost, m.Name, m.Owner)
}

// MirrorCommit moves the position of a mirror, and stores messages. See api.CommitMirrorRequest.
type MirrorCommit struct {
	Name, Instance string
	After          uint64
	Position       *verify.Position // nil only checks the instance
	Messages       int              // how many the Write function puts before the writes that it gets
	Omitted        uint64
}

// CommitMirror stores the position and the messages in one unit. The outcome is zero if nothing had to be stored.
// Unless it is zero or Stored, the commit was refused for its messages.
func (gs *Groups) CommitMirror(ctx context.Context, write Write, c MirrorCommit) (raftfsm.Outcome, error) {
	if c.Messages > 0 && (c.Position == nil || c.Position.Seq <= c.After) {
		return raftfsm.Outcome{}, fmt.Errorf("%w: a commit with messages needs a position after seq %d",
			failure.ErrInvalid, c.After)
	}
	return gs.update(ctx, write, func(s State) (registers.Change, error) {
		m, err := s.mirrorOf(c.Name, c.Instance)
		switch {
		case err != nil:
			return registers.Change{}, err
		case c.Position == nil, c.Position.Seq <= m.Copied.Seq: // an earlier attempt has stored it
			return registers.Change{}, nil
		case c.After != m.Copied.Seq:
			return registers.Change{}, fmt.Errorf(
				"%w: the mirror %s is at seq %d, not %d: start it again, so that it continues there",
				ErrPositionDiffers, c.Name, m.Copied.Seq, c.After)
		}
		m.Copied.Omitted += c.Omitted
		moved, err := m.move(*c.Position, c.Messages, gs.o.Now().UnixNano())
		return registers.Change{Writes: []message.Write{moved, m.unchanged()}, Added: c.Messages}, err
	})
}

// DeleteMirror deletes a mirror, and returns it as it was at the end. The error wraps ErrNoMirror if there is none.
func (gs *Groups) DeleteMirror(
	ctx context.Context, write Write, allowed func(Mirror) error, name string,
) (m Mirror, err error) {
	for deleted := false; !deleted && err == nil; {
		_, err = gs.update(ctx, write, func(s State) (registers.Change, error) {
			if m, err = s.Mirror(name); err != nil {
				return registers.Change{}, err
			}
			if err := allowed(m); err != nil {
				return registers.Change{}, err
			}
			// Fence the instance first, so that the position in the result is final.
			if deleted = m.Instance == ""; !deleted {
				m.Instance = ""
				return registers.Change{Writes: []message.Write{m.write()}}, nil
			}
			writes := []message.Write{{Key: mirrorKey(name), Expected: &m.version}, {Key: copiedKey(name)}}
			return registers.Change{Writes: writes}, nil
		})
	}
	return m, err
}

// CheckMirrorName is like CheckName, for a mirror.
func CheckMirrorName(name string) error {
	if len(name) > MaxNameBytes {
		return fmt.Errorf("%w: the mirror's name has %d bytes: at most %d are allowed",
			failure.ErrInvalid, len(name), MaxNameBytes)
	}
	if err := topic.Validate(name); err != nil {
		return fmt.Errorf("%w: a mirror's name has the form of a topic, such as eu/mirror: %w", failure.ErrInvalid, err)
	}
	return nil
}

// Describe returns a mirror for the API. The target is the ID of this cluster.
func (m Mirror) Describe(target string) *api.Mirror {
	return &api.Mirror{
		Name: m.Name, Source: m.Source, Target: target, Filters: m.Filters, Prefix: m.Prefix,
		Seq: m.Copied.Seq, Position: m.Copied.Position, Messages: m.Copied.Messages,
		Moved: timestamppb.New(time.Unix(0, m.Copied.Moved)), Instance: m.Instance, Owner: m.Owner,
		BeganSeq: m.Began, Hold: m.Hold, Omitted: m.Copied.Omitted, KeptSeq: m.Copied.Kept,
	}
}
