//go:build linux

package faults

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "slow",
		Summary: "delay, reorder and lose packets",
		Details: "It affects all packets that the target sends or receives, including those of clients.",
		Needs:   testbed.Delays,
		Targets: anyNodes,
		Longest: 8 * time.Second,
		Options: []Option{
			{
				Name: "delay", Help: "in each direction", Values: []string{"20ms", "200ms"}, Check: durationBetween(0, time.Minute),
			},
			{Name: "loss", Help: "share of packets", Values: []string{"0%", "5%", "20%"}, Check: func(v string) error {
				_, err := share(v)
				return err
			}},
		},
		Inject: func(_ context.Context, e *Event) error {
			loss, _ := share(e.Options["loss"])
			if loss == 0 && e.duration("delay") == 0 {
				return ErrNoEffect
			}

			everybody := append(e.Cluster.Others(), nil) // nil stands for the clients
			// Others without arguments returns all nodes. waitThen undoes the delay after the fault's duration.
			return e.waitThen(e.Cluster.Delay(testbed.Between(e.Nodes, everybody),
				netns.Quality{Delay: e.duration("delay"), Loss: loss}))
		},
	})
}

// share parses a percentage: "5%" is 0.05.
func share(value string) (float64, error) {
	number, ok := strings.CutSuffix(value, "%")
	percent, err := strconv.ParseFloat(number, 64)
	if !ok || err != nil || !(percent >= 0 && percent <= 100) {
		return 0, errors.New("want 0% to 100%")
	}
	return percent / 100, nil
}
