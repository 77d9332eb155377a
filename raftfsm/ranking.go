package raftfsm

import "container/heap"

// ranking is a priority queue whose items can move or leave. The function "before" must be a total order, so that the
// first item doesn't depend on the order of insertion. That order differs on a node that has restored a snapshot.
//
// The table of producers uses rankings to choose what it evicts.
type ranking[T any] struct {
	items  []T
	before func(a, b T) bool
	// place returns where the item keeps its index in items plus 1. That number is 0 for an item that isn't in the queue.
	place func(T) *int32
}

func (r *ranking[T]) first() T { return r.items[0] }

// set adds an item, or moves it after its rank has changed.
func (r *ranking[T]) set(item T) {
	if place := *r.place(item); place > 0 {
		heap.Fix(r, int(place-1))
	} else {
		heap.Push(r, item)
	}
}

// remove removes an item if it is in the queue.
func (r *ranking[T]) remove(item T) {
	if place := *r.place(item); place > 0 {
		heap.Remove(r, int(place-1))
	}
}

// Len implements heap.Interface.
func (r *ranking[T]) Len() int { return len(r.items) }

// Less implements heap.Interface.
func (r *ranking[T]) Less(i, j int) bool { return r.before(r.items[i], r.items[j]) }

// Swap implements heap.Interface.
func (r *ranking[T]) Swap(i, j int) {
	r.items[i], r.items[j] = r.items[j], r.items[i]
	*r.place(r.items[i]), *r.place(r.items[j]) = int32(i+1), int32(j+1)
}

// Push implements heap.Interface.
func (r *ranking[T]) Push(item any) {
	r.items = append(r.items, item.(T))
	*r.place(item.(T)) = int32(len(r.items))
}

// Pop implements heap.Interface. It returns nil, because no caller needs the item.
func (r *ranking[T]) Pop() any {
	last := len(r.items) - 1
	*r.place(r.items[last]) = 0
	clear(r.items[last:])
	r.items = r.items[:last]
	return nil
}
