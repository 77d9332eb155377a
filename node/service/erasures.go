package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/replica"
	"chorale/node/replica/erasure"
	"chorale/node/replica/leader"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/segments/objects/fence"
)

// This file reports the progress of erasures. An erasure is a deletion that also removes the bytes from the disks. The
// cluster handles erasures in batches: it rewrites the files, lets each node purge its old copies, and waits for the
// consumer groups that keep copies. It can't erase backups, so it records them, and the report names them.

const maxListedFilters, maxListedGroups, maxPlaceBytes = 100, 250, 1024

func (s *Caller) listErasures(ctx context.Context, q *api.ListErasuresRequest) (*api.ListErasuresResponse, error) {
	all, err := s.replica.AsLeader().Erasures(ctx)
	if err != nil {
		return nil, err
	}
	if q.Number > all.Count {
		return nil, newError(NotFound, "NOT_FOUND",
			fmt.Sprintf("there is no erasure %d: the cluster has had %d so far", q.Number, all.Count), nil)
	}

	out := &api.ListErasuresResponse{}
	for _, r := range all.Reports(q.Number) {
		out.Batches = append(out.Batches, s.erasureBatch(all, r))
	}
	return out, nil
}

// erasureBatch describes a batch, or the waiting erasures, as far as the caller may know.
func (s *Caller) erasureBatch(all leader.ErasureStatus, b erasure.Report) *api.ErasureBatch {
	forOperators := func(text string) string {
		if !s.token.Operates() {
			return ""
		}
		return text
	}

	out := &api.ErasureBatch{
		Seq: b.LastSeq, Filters: s.ownFilters(b.Queued), RewrittenFiles: uint64(b.Files),
		RewrittenBytes: s.visibleSize(uint64(b.Bytes)),
		DueTime:        api.Timestamp(b.Due), BeginTime: api.Timestamp(b.Begun), DoneTime: api.Timestamp(b.Done),
	}
	out.First, out.Last = b.Erasures.Span()
	for _, c := range b.Copies {
		if s.seesConsumer(c.Consumer) && len(out.Groups) < maxListedGroups {
			out.Groups = append(out.Groups, &api.ErasureGroup{
				Name: c.Name, State: api.ErasureGroup_State(c.State), DeadlineTime: api.Timestamp(c.Deadline),
			})
		}
	}

	// A batch gets its Number when it begins, its Index when no file of the manifest has the messages any more, and Done
	// when all nodes have purged their disks. It can then still await groups.
	switch {
	case b.Number == 0:
		out.State = api.ErasureBatch_WAITING
	case b.Index == 0:
		out.State = api.ErasureBatch_REWRITING
		out.Problem = forOperators(all.Problem)
	case b.Done == 0:
		out.State = api.ErasureBatch_PURGING
		for _, h := range all.UnpurgedMembers(b.Number) {
			out.Nodes = append(out.Nodes, &api.ErasingNode{NodeId: string(h.ID), Down: h.Down, Reason: forOperators(h.Blocker)})
		}
	case b.Awaiting:
		out.State = api.ErasureBatch_AWAITING
	default:
		out.State = api.ErasureBatch_DONE
	}

	for _, x := range all.Keeping(b.ErasureBatch) {
		out.Backups = append(out.Backups,
			&api.BackupRecord{TakenTime: api.Timestamp(x.Time), Seq: x.Seq, Place: forOperators(x.Place)})
	}
	return out
}

// ownFilters returns the filters that the caller may see: all for an operator, and otherwise those of its own tenant
// that it administers.
func (s *Caller) ownFilters(list []raftfsm.Erasure) (out []string) {
	p := s.policy()
	for _, e := range list {
		owns := func(t *access.Token) bool { return p.Tenant(t).ID == e.Tenant && t.CheckAdmin(e.Filters[0]) == nil }
		if len(out) < maxListedFilters && (s.token.Operator() || slices.ContainsFunc(s.token.UnderlyingTokens(), owns)) {
			out = append(out, e.Filters[0])
		}
	}
	return out
}

func (s *Caller) beginErasures(ctx context.Context, _ *api.BeginErasuresRequest) (*api.BeginErasuresResponse, error) {
	return &api.BeginErasuresResponse{}, s.replica.AsLeader().BeginErasures(ctx)
}

// recordBackup handles RecordBackup. With an Index of 0, it forgets the backup at that place, and removes the pin that
// keeps the backup's objects in the object store.
func (s *core) recordBackup(ctx context.Context, q *api.RecordBackupRequest) (*api.RecordBackupResponse, error) {
	if q.Place == "" || len(q.Place) > maxPlaceBytes || strings.ContainsFunc(q.Place, unicode.IsControl) {
		return nil, fmt.Errorf("%w: can't record the backup: its directory or URL (field place) must be 1 to %d bytes "+
			"long, without control characters",
			replica.ErrInvalid, maxPlaceBytes)
	}
	if q.Pin != "" && !fence.IsPinName(q.Pin) {
		return nil, fmt.Errorf("%w: %.80q isn't the name of a pin: use a name that chorale objects lists under \"pin\"",
			replica.ErrInvalid, q.Pin)
	}

	all, err := s.replica.AsLeader().Erasures(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all.Backups, func(b raftfsm.Backup) bool { return b.Place == q.Place })
	if q.Index == 0 && i < 0 {
		return nil, newError(NotFound, "NOT_FOUND",
			fmt.Sprintf("the cluster knows no backup at %q: give the backup's directory or URL as chorale erasures "+
				"list shows it", q.Place), nil)
	}
	if q.Index == 0 && all.Backups[i].Pin != "" {
		err := s.replica.Offloader().Unpin(ctx, all.Backups[i].Pin)
		if err != nil && !errors.Is(err, offload.ErrNoPin) && !errors.Is(err, offload.ErrNoObjectStore) {
			return nil, s.objectsError(err)
		}
	}

	backup := raftfsm.Backup{Place: q.Place, Index: q.Index, Seq: q.Seq, Pin: q.Pin}
	return &api.RecordBackupResponse{}, s.replica.AsLeader().RecordBackup(ctx, backup)
}
