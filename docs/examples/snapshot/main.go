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
	"os"
	"strconv"
	"strings"
	"time"

	"chorale/client"
)

const path, trades, balances = "bank.json", "bank/trades/*", "bank/balances/*"

const week = 7 * 24 * time.Hour

var firstMonday = time.Date(1970, time.January, 5, 0, 0, 0, 0, time.UTC)

// state is the result of all messages up to Position. Both are in one file, so they can never disagree.
type state struct {
	Week     int             `json:"week"`     // of the newest trade; see weekOf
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
		err = v.follow(ctx, s, client.Resume(s.Position))
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, client.ErrExpired) {
		log.Printf("rebuilding the state: %v", err)
		err = v.rebuild(ctx) // a gap in this week's trades is final
	}
	return err
}

// rebuild reads the current balances, and then follows the stream from Monday.
func (v service) rebuild(ctx context.Context) error {
	monday := firstMonday.Add(time.Duration(weekOf(time.Now())) * week)
	from := client.FromTime(monday.Add(-time.Minute)) // this machine's clock may be ahead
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
			return v.follow(ctx, s, from)
		} else if err != nil {
			return err
		}
		v.handle(s, m)
	}
}

// follow applies the old messages, and then the new ones as they arrive.
func (v service) follow(ctx context.Context, s *state, from client.Start) error {
	live := false
	sub, err := v.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{trades, balances},
		From:    from,
		Name:    "turnover",
		OnLive:  func() { live = true }, // it runs in this goroutine, so it needs no lock
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	for saveAt := time.Now(); ; {
		// A timeout for each message would cost more than the message, so the loop reads batches.
		brief, cancel := context.WithTimeout(ctx, v.saveEvery)
		batch, err := sub.NextBatch(brief)
		cancel()

		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			for m := range batch.All() {
				v.handle(s, m)
			}
			s.Position = batch.Position()
			batch.Release()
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

	if n := weekOf(m.Time); n != s.Week {
		s.Week, s.Turnover = n, map[string]int{}
	}
	s.Turnover[m.Topic] += amount
}

// report stands for whatever your service does with its state.
func (s *state) report() {
	turnover := s.Turnover
	if s.Week != weekOf(time.Now()) { // this week has had no trade yet
		turnover = map[string]int{}
	}
	line, _ := json.Marshal(map[string]any{"balances": s.Balances, "turnover": turnover})
	fmt.Println(string(line))
}

// weekOf returns the number of the week of t. Weeks begin on Monday at 00:00 UTC.
func weekOf(t time.Time) int { return int(t.Sub(firstMonday) / week) }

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
