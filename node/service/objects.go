package service

import (
	"context"
	"errors"
	"maps"
	"slices"

	"chorale/api"
	"chorale/node/replica/offload"
)

// checkObjects handles CheckObjects, which compares the object store with the objects that the cluster expects there.
// Three options can lead to deleted objects, so they need an administrator of **. DeleteOrphans deletes the objects
// that nothing refers to. TakeOver makes this cluster the store's owner. Unpin stops keeping the objects of a backup.
// Only the owner deletes objects. Any other cluster is fenced, because it may be a copy of the owner.
func (s *Caller) checkObjects(ctx context.Context, q *api.CheckObjectsRequest) (*api.CheckObjectsResponse, error) {
	if q.DeleteOrphans || q.TakeOver || q.Unpin != "" {
		if err := s.token.CheckAdmin("**"); err != nil {
			return nil, err
		}
	}
	if err := s.ready(); err != nil {
		return nil, err
	}

	offloader := s.replica.Offloader()
	if q.TakeOver {
		if err := offloader.TakeOver(ctx); err != nil {
			return nil, s.objectsError(err)
		}
	}
	if q.Unpin != "" {
		if err := offloader.Unpin(ctx, q.Unpin); err != nil {
			return nil, s.objectsError(err)
		}
	}

	x, err := offloader.Inventory(ctx, q.DeleteOrphans)
	if err != nil {
		return nil, s.objectsError(err)
	}

	out := &api.CheckObjectsResponse{
		Store:   s.replica.Status().ObjectStore(),
		Lost:    objectList(x.Lost),
		Orphans: objectList(x.Orphans),
		Foreign: objectList(x.Foreign),
		Fenced:  x.Fenced,
	}
	for _, p := range x.Pins {
		out.Pins = append(out.Pins, &api.ObjectPin{
			Name: p.Name, PinnedBy: p.PinnedBy, Objects: uint64(len(p.Keys)), PinTime: api.Timestamp(p.Time.UnixNano()),
		})
	}
	return out, nil
}

func (s *core) objectsError(err error) error {
	switch {
	case errors.Is(err, offload.ErrNoObjectStore):
		return newError(Refused, "NO_OBJECT_STORE", err.Error(), nil)
	case errors.Is(err, offload.ErrFenced):
		return newError(Refused, "OBJECT_STORE_FENCED", err.Error(), nil)
	case errors.Is(err, offload.ErrNoPin):
		return newError(NotFound, "NOT_FOUND", err.Error(), nil)
	}
	return s.unavailable(err.Error())
}

func objectList(sizes map[string]int64) (list []*api.StoredObject) {
	for _, key := range slices.Sorted(maps.Keys(sizes)) {
		list = append(list, &api.StoredObject{Key: key, Bytes: uint64(sizes[key])})
	}
	return list
}
