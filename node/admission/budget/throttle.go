package budget

import (
	"container/list"
	"sync"
	"time"
)

// throttle hands out processor time at a fixed rate. Work of any size may begin if the throttle has no debt. Waiting
// work is queued in lines, which take turns. A new line goes first, and so does the newest work in a line: in a flood,
// the oldest has waited so long that an honest caller has given up. A throttle is safe for concurrent use.
//
// It is a token bucket that limits the work of unauthenticated callers. Each source address has its own line.
type throttle struct {
	rate  float64 // seconds per second
	burst time.Duration

	mu      sync.Mutex    // guards the fields below, and all lines
	balance time.Duration // at most burst; a negative balance is debt
	at      time.Time     // of the balance
	lines   map[string]*line
	order   list.List // of *line
	tickets int       // in all lines
	timer   *time.Timer
}

type line struct {
	key     string
	tickets list.List // of *ticket
	place   *list.Element
}

// ticket is work that waits.
type ticket struct {
	granted chan struct{} // closed when the work may begin
	cost    time.Duration
	line    *line // nil if the ticket is no longer queued
	place   *list.Element
}

func newThrottle(rate float64, burst time.Duration) *throttle {
	return &throttle{
		rate: rate, burst: burst, balance: burst, at: time.Now(), lines: map[string]*line{},
	}
}

func (th *throttle) refill() {
	now := time.Now()
	th.balance = min(th.balance+time.Duration(float64(now.Sub(th.at))*th.rate), th.burst)
	th.at = now
}

// take charges the cost and returns nil if the work may begin at once. Otherwise the caller must wait for the ticket,
// or cancel it.
func (th *throttle) take(key string, cost time.Duration) *ticket {
	th.mu.Lock()
	defer th.mu.Unlock()

	th.refill()
	if th.balance > 0 && len(th.lines) == 0 {
		th.balance -= cost
		return nil
	}

	l := th.lines[key]
	if l == nil {
		l = &line{key: key}
		l.place = th.order.PushFront(l)
		th.lines[key] = l
	}

	t := &ticket{granted: make(chan struct{}), cost: cost, line: l}
	th.tickets++
	t.place = l.tickets.PushFront(t)
	th.grant()
	return t
}

// cancel removes a ticket from the queue. It returns false if the ticket was granted.
func (th *throttle) cancel(t *ticket) bool {
	th.mu.Lock()
	defer th.mu.Unlock()
	if t.line == nil {
		return false
	}
	th.remove(t)
	return true
}

func (th *throttle) remove(t *ticket) {
	l := t.line
	l.tickets.Remove(t.place)
	th.tickets--
	if l.tickets.Len() == 0 {
		th.order.Remove(l.place)
		delete(th.lines, l.key)
	}
	t.line = nil
}

// refund returns time that was paid for, but not used.
func (th *throttle) refund(cost time.Duration) {
	th.mu.Lock()
	defer th.mu.Unlock()
	th.refill()
	th.balance = min(th.balance+cost, th.burst)
	th.grant()
}

// reward refunds the work of a caller that has shown valid credentials, and lets two more from the same line begin at
// once. So a crowd of honest clients speeds up until its queue is empty, however many other lines there are.
func (th *throttle) reward(key string, cost time.Duration) {
	defer th.refund(cost)
	th.mu.Lock()
	defer th.mu.Unlock()
	for i := 0; i < 2 && th.lines[key] != nil; i++ {
		t := th.lines[key].next()
		t.cost = 0 // otherwise a caller could keep the throttle in debt, by abandoning every second connection
		th.begin(t)
	}
}

func (l *line) next() *ticket { return l.tickets.Front().Value.(*ticket) }

// begin grants a ticket, and sends its line to the back.
func (th *throttle) begin(t *ticket) {
	th.order.MoveToBack(t.line.place)
	th.remove(t)
	th.balance -= t.cost
	close(t.granted)
}

// queued counts the tickets that wait.
func (th *throttle) queued() int {
	th.mu.Lock()
	defer th.mu.Unlock()
	return th.tickets
}

// grant lets work begin while there is no debt, and sets the timer for the rest.
func (th *throttle) grant() {
	for th.balance > 0 && len(th.lines) > 0 {
		th.begin(th.order.Front().Value.(*line).next())
	}
	if len(th.lines) == 0 {
		return
	}

	paid := time.Duration(float64(-th.balance)/th.rate) + time.Microsecond
	if th.timer == nil {
		th.timer = time.AfterFunc(paid, func() { th.refund(0) })
	} else {
		th.timer.Reset(paid)
	}
}
