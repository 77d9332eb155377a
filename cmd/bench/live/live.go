// Package live keeps a stream going while a benchmark measures recoveries. A server on which nobody publishes can be
// much faster than one in real use.
package live

import (
	"fmt"
	"log"
	"math/rand/v2"
	"time"
)

// Rate is the number of messages per second.
const Rate = 1000

const (
	topics = 100
	// lead is how long the stream runs before a measurement, which may take only milliseconds.
	lead = 250 * time.Millisecond
)

// During calls measure, and meanwhile publishes messages of 128 bytes to the topics below prefix. Calls of publish
// don't overlap, and none follows a failure or the return of During. After a slow call, the stream catches up.
func During(prefix string, publish func(topic string, payload []byte) error, measure func() error) error {
	stop, stopped := make(chan struct{}), make(chan error)
	go func() { stopped <- run(prefix, publish, stop) }()
	time.Sleep(lead)

	err := measure()
	close(stop)
	if failure := <-stopped; failure != nil {
		return fmt.Errorf("publish during the measurement: %w", failure)
	}
	return err
}

func run(prefix string, publish func(topic string, payload []byte) error, stop <-chan struct{}) error {
	begin := time.Now()
	for sent := 0; ; sent++ {
		due := begin.Add(time.Duration(sent) * time.Second / Rate)
		time.Sleep(time.Until(due))

		select {
		case <-stop:
			if rate := float64(sent) / time.Since(begin).Seconds(); rate < 0.9*Rate {
				log.Printf("  the live stream reached only %.0f of %d messages per second", rate, Rate)
			}
			return nil
		default:
		}

		topic := fmt.Sprintf("%s/%02d", prefix, sent%topics)
		if err := publish(topic, fmt.Appendf(nil, "%0128x", rand.Uint64())); err != nil {
			return err
		}
	}
}
