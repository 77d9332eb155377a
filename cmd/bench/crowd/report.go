package crowd

import (
	"fmt"
	"io"
	"text/tabwriter"

	"chorale/cmd/bench/load"
)

// In a drill, a crowd of clients recovers at once while publishing goes on. The report says how long that took, and
// what it did to others: the latencies are those of a separate publisher and subscriber, and an election suggests that
// the load has disturbed Raft.

// shownErrors is how many errors a report quotes.
const shownErrors = 5

// Report is the result of a drill. Programs read its JSON form.
type Report struct {
	Clients  int  `json:"clients"`
	Live     *int `json:"live_clients,omitempty"` // nil for services, which don't become live
	Messages int  `json:"checked_messages"`

	// These are the times until half and all of the clients were live. They are nil if too many have failed.
	MedianLive *float64 `json:"median_live_seconds,omitempty"`
	AllLive    *float64 `json:"all_live_seconds,omitempty"`

	// Services is nil for other crowds, and if a service has failed.
	Services *ServicesReport `json:"services,omitempty"`

	Latencies

	Errors      int      `json:"errors"` // each one has ended a client
	FirstErrors []string `json:"first_errors,omitempty"`
	HTTPRetries int      `json:"http_retries,omitempty"`
	// Elections is nil if the cluster didn't tell its Raft term.
	Elections *uint64 `json:"elections,omitempty"`
}

// ServicesReport says how well a server has kept a crowd of services busy.
type ServicesReport struct {
	Seconds    float64 `json:"seconds"` // until the last service stopped working
	Handled    int     `json:"handled_messages"`
	ReachedEnd int     `json:"reached_end"` // services that stopped early, at the end of the history

	// These are for all services together. The demand is the sum of their speeds.
	Rate   float64 `json:"messages_per_second"`
	Demand float64 `json:"demand_per_second"`

	// A service waits while it has no message to handle, also before its first one.
	MedianWaiting float64 `json:"median_waiting_percent"`
	MostWaiting   float64 `json:"max_waiting_percent"`

	MedianFirstMessage float64 `json:"median_first_message_seconds"`
	LastFirstMessage   float64 `json:"last_first_message_seconds"`
}

// Latencies count from when a message was due, so a stall also counts for the messages that it kept from being sent.
type Latencies struct {
	Publisher  Phases `json:"publisher"`       // until the acknowledgement
	Subscriber Phases `json:"live_subscriber"` // until the delivery
}

// Phases has the latencies before the crowd started, and while it recovered. A phase without messages is nil.
type Phases struct {
	Before *load.Latency `json:"before_seconds,omitempty"`
	During *load.Latency `json:"during_seconds,omitempty"`
}

// report must be called after all clients have ended.
func (c *liveCrowd) report() *Report {
	untilLive := func(clients int) *float64 {
		if len(c.liveAfter) < clients {
			return nil
		}
		return new(c.liveAfter[clients-1].Seconds())
	}

	r := &Report{
		Clients:     len(c.Parts),
		Live:        new(len(c.liveAfter)),
		Messages:    c.messages,
		MedianLive:  untilLive((len(c.Parts) + 1) / 2),
		AllLive:     untilLive(len(c.Parts)),
		HTTPRetries: c.retries,
	}
	for _, text := range c.errors {
		r.addError(text)
	}
	return r
}

func (r *Report) addError(text string) {
	r.Errors++
	if len(r.FirstErrors) < shownErrors {
		r.FirstErrors = append(r.FirstErrors, text)
	}
}

// Err returns an error if a client has failed or got a wrong message.
func (r *Report) Err() error {
	if r.Errors == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d clients failed. The first was %s", r.Errors, r.Clients, r.FirstErrors[0])
}

// WriteTable prints the report for people.
func (r *Report) WriteTable(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)

	if r.Services != nil {
		r.Services.writeRows(t, r.Clients)
	}
	if r.Live != nil {
		fmt.Fprintf(t, "live clients\t%d of %d\n", *r.Live, r.Clients)
	}
	if r.MedianLive != nil {
		fmt.Fprintf(t, "half are live after\t%.2f s\n", *r.MedianLive)
	}
	if r.AllLive != nil {
		fmt.Fprintf(t, "all are live after\t%.2f s\n", *r.AllLive)
	}
	fmt.Fprintf(t, "checked messages\t%d\n", r.Messages)
	fmt.Fprintf(t, "errors\t%d\n", r.Errors)
	if r.HTTPRetries > 0 {
		fmt.Fprintf(t, "retried requests\t%d\n", r.HTTPRetries)
	}
	if r.Elections != nil {
		fmt.Fprintf(t, "elections\t%d\n", *r.Elections)
	} else {
		fmt.Fprintf(t, "elections\tunknown: the cluster didn't answer\n")
	}

	if r.Publisher != (Phases{}) {
		fmt.Fprintf(t, "\nlatency\tmedian\t99 %%\tmax\n")
	}
	row := func(name string, l *load.Latency) {
		if l != nil {
			fmt.Fprintf(t, "%s\t%.1f ms\t%.1f ms\t%.1f ms\n", name, l.P50*1000, l.P99*1000, l.Max*1000)
		}
	}
	row("publisher, before", r.Publisher.Before)
	row("publisher, during", r.Publisher.During)
	row("live subscriber, before", r.Subscriber.Before)
	row("live subscriber, during", r.Subscriber.During)
	return t.Flush()
}

func (r *ServicesReport) writeRows(t io.Writer, clients int) {
	fmt.Fprintf(t, "services\t%d, for %.1f s\n", clients, r.Seconds)
	if r.ReachedEnd > 0 {
		fmt.Fprintf(t, "stopped early\t%d, at the end of the history\n", r.ReachedEnd)
	}
	fmt.Fprintf(t, "messages per second\t%.0f together, of %.0f that they can handle\n", r.Rate, r.Demand)
	fmt.Fprintf(t, "time spent waiting\tmedian %.1f %%, worst %.1f %%\n", r.MedianWaiting, r.MostWaiting)
	fmt.Fprintf(t, "first message after\tmedian %.2f s, last %.2f s\n", r.MedianFirstMessage, r.LastFirstMessage)
}
