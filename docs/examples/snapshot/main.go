// Command snapshot keeps each account's balance, and its turnover since Monday. It is safe to kill it at any moment.
// docs/tutorials/snapshot.md explains it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"maps"
	"os"
	"strconv"
	"strings"
	"time"

	"chorale/client"
)

const path, trades, balances = "bank.json", "bank/trades/*", "bank/balances/*"

var errUnknownDeletion = errors.New("unknown accounts were deleted")

// state is the result of all messages up to Position. Both are in one file, so they can never disagree.
type state struct {
	Week     string          `json:"week"`     // the Monday of the newest trade
	Turnover map[string]int  `json:"turnover"` // of that week, by topic
	Balances map[string]int  `json:"balances"` // by topic
	Position client.Position `json:"position"`
}

func main() {
	c, err := client.DialEnv(client.Options{ConnectTimeout: -1}) // wait if the cluster is down
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(service{client: c, saveEvery: time.Second, handle: (*state).apply}.run(context.Background()))
}

type service struct {
	client    *client.Client
	saveEvery time.Duration
	handle    func(*state, client.Delivery)
}

// run continues from the snapshot. If there is none, or if it can't be continued, run rebuilds the state.
func (v service) run(ctx context.Context) error {
	s, err := load()
	if err == nil {
		err = v.follow(ctx, s, client.Resume(s.Position), 0)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, client.ErrExpired) {
		log.Printf("rebuilding the state: %v", err)
		err = v.rebuild(ctx) // a gap in this week's trades is final
	}
	for errors.Is(err, errUnknownDeletion) {
		log.Printf("rebuilding the state: %v", err)
		err = v.rebuild(ctx)
	}
	return err
}

// rebuild reads the current balances, and then follows the stream from Monday.
func (v service) rebuild(ctx context.Context) error {
	from := client.FromTime(monday(time.Now()).Add(-time.Minute)) // this machine's clock may be ahead
	sub, err := v.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{balances}, From: client.Latest(), Until: client.AtTip(),
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	s := &state{Turnover: map[string]int{}, Balances: map[string]int{}}
	for {
		m, err := sub.Next(ctx)
		if err == io.EOF {
			return v.follow(ctx, s, from, sub.Position().Seq())
		} else if err != nil {
			return err
		}
		v.handle(s, m)
	}
}

// follow applies the old messages, and then the new ones as they arrive. A state that was just rebuilt has nothing that
// was deleted up to the seq rebuiltAt.
func (v service) follow(ctx context.Context, s *state, from client.Start, rebuiltAt uint64) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	// The callbacks run in this goroutine, between two messages, so they need no lock.
	live := false
	sub, err := v.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{trades, balances},
		From:    from,
		Name:    "turnover",
		OnLive:  func() { live = true },
		OnDeleted: func(d client.Deletion) {
			if d.Exact {
				deleted := func(topic string, _ int) bool { return d.Matches(topic) }
				maps.DeleteFunc(s.Turnover, deleted)
				maps.DeleteFunc(s.Balances, deleted)
			} else if d.Seq > rebuiltAt {
				stop(errUnknownDeletion)
			}
		},
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	for saveAt := time.Now(); ; {
		brief, cancel := context.WithTimeout(ctx, v.saveEvery)
		m, err := sub.Next(brief)
		cancel()

		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err == nil:
			v.handle(s, m)
			s.Position = m.Position()
		case errors.Is(err, context.DeadlineExceeded):
			s.Position = sub.Position() // it has moved past the messages of other topics
		default:
			return err
		}

		if live && time.Now().After(saveAt) {
			if err := s.save(); err != nil {
				return err
			}
			s.report()
			saveAt = time.Now().Add(v.saveEvery)
		}
	}
}

// apply depends only on the message, and not on the clock, so a replay gives the same state.
func (s *state) apply(m client.Delivery) {
	amount, err := strconv.Atoi(string(m.Payload))
	if err != nil { // stopping wouldn't help, because the next start would get the same message
		log.Printf("skipping message %d: it is not an amount", m.Seq)
		return
	}
	if strings.HasPrefix(m.Topic, "bank/balances/") {
		s.Balances[m.Topic] = amount
		return
	}

	if week := monday(m.Time).Format(time.DateOnly); week != s.Week {
		s.Week, s.Turnover = week, map[string]int{}
	}
	s.Turnover[m.Topic] += amount
}

// report stands for whatever your service does with its state.
func (s *state) report() {
	turnover := s.Turnover
	if s.Week != monday(time.Now()).Format(time.DateOnly) { // this week has had no trade yet
		turnover = map[string]int{}
	}
	line, _ := json.Marshal(map[string]any{"balances": s.Balances, "turnover": turnover})
	fmt.Println(string(line))
}

// monday returns the beginning of the week of t, in UTC.
func monday(t time.Time) time.Time {
	t = t.UTC()
	return time.Date(t.Year(), t.Month(), t.Day()-(int(t.Weekday())+6)%7, 0, 0, 0, 0, time.UTC)
}

func load() (s *state, _ error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("can't load %s: %w; delete it to rebuild the state", path, err)
	}
	return s, nil
}

// save replaces the file atomically. A crash leaves either the old snapshot or the new one, and both are correct.
func (s *state) save() error {
	file, err := os.Create(path + ".new")
	if err != nil {
		return err
	}

	err = json.NewEncoder(file).Encode(s)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}
