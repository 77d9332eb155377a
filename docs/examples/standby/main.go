// Command standby publishes an account's turnover since Monday after each of its trades. Start several instances: they
// share the accounts, and take over from each other. docs/tutorials/snapshot.md explains it.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"path"
	"strconv"
	"sync"
	"syscall"
	"time"

	"chorale/client"
)

const week = 7 * 24 * time.Hour

// The group has no dead letters, because each trade needs its result, in order.
var options = client.ConsumeOptions{
	Group: client.GroupOptions{Name: "bank/turnover", Filters: []string{"bank/trades/*"}, Slots: 8},
}

func main() {
	c, err := client.DialEnv(client.Options{ConnectTimeout: -1}) // wait if the cluster is down
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := c.Consume(ctx, options, (&service{client: c}).handle); err != nil {
		log.Fatal(err)
	}
}

type service struct {
	client   *client.Client
	accounts sync.Map // a turnover for each topic; the slots run in parallel
}

// turnover is the sum of an account's trades from monday up to and including seq.
type turnover struct {
	monday time.Time
	seq    uint64
	sum    int
}

// handle returns the account's new turnover. It uses the state in memory only if that ends directly before the trade.
func (s *service) handle(ctx context.Context, in client.Input) ([]client.Message, error) {
	monday := in.Time.Truncate(week) // Go's zero time is a Monday, 00:00 UTC
	stored, _ := s.accounts.Load(in.Topic)
	t, _ := stored.(turnover)

	if t.seq == in.Prev && t.monday.Equal(monday) {
		t.sum += amount(in.Delivery)
	} else {
		sum, err := s.replay(ctx, in.Topic, monday, in.Seq)
		if err != nil {
			return nil, err
		}
		t.sum = sum
	}

	s.accounts.Store(in.Topic, turnover{monday, in.Seq, t.sum})
	return []client.Message{{Topic: "bank/turnover/" + path.Base(in.Topic), Payload: fmt.Append(nil, t.sum)}}, nil
}

// replay returns the sum of one account's trades, from a time up to and including a seq.
func (s *service) replay(ctx context.Context, topic string, from time.Time, until uint64) (sum int, _ error) {
	sub, err := s.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{topic}, From: client.FromTime(from), Until: client.AtSeq(until),
	})
	if err != nil {
		return 0, err
	}
	defer sub.Close()

	for {
		m, err := sub.Next(ctx)
		if err == io.EOF {
			return sum, nil
		} else if err != nil {
			return 0, err
		}
		sum += amount(m)
	}
}

// amount returns 0 for a message that isn't an amount. An error would also stop each later replay of the account.
func amount(m client.Delivery) int {
	n, err := strconv.Atoi(string(m.Payload))
	if err != nil {
		log.Printf("skipping message %d: it is not an amount", m.Seq)
		return 0
	}
	return n
}
