package wait

import "context"

// Interruptible hands out contexts for one wait after the other, so that a callback can end the current wait without
// ending the later ones. It is not safe for concurrent use.
//
// A group's member needs it. While it waits for the next message, a callback gets the event of a deletion. The member
// must then stop waiting and commit the event, even if no message follows.
type Interruptible struct {
	Parent context.Context // must end eventually

	current context.Context
	cancel  context.CancelFunc
}

// Context returns the context for the next wait. It ends with the parent, or at the next call of Interrupt.
func (i *Interruptible) Context() context.Context {
	if i.current == nil {
		i.current, i.cancel = context.WithCancel(i.Parent)
	}
	return i.current
}

// Interrupt ends the context that Context has returned last.
func (i *Interruptible) Interrupt() {
	if i.current != nil {
		i.cancel()
		i.current = nil
	}
}
