package suite

import (
	"crypto/rand"
	"errors"
	"time"

	"chorale/client"
	"chorale/client/admin"
)

// manyPolicies resumes before the oldest messages of many subtrees, which only a packed position can name.
// What had expired there before the subscription began is no gap.
func manyPolicies(s *scene) {
	all := []event{s.put(s.message("early", "a")), s.put(s.message("early", "b"))}
	var topics []string
	for range 25 {
		topics = append(topics, s.root+"/"+rand.Text())
	}

	var last uint64
	s.admin(func(c *client.Client) error {
		for _, name := range topics {
			last = goDriver{&settings{ctx: s.ctx}, c}.publisher(publishing{})(message{Topic: name}).Seq
		}
		return nil
	})
	for _, age := range []time.Duration{time.Millisecond, time.Hour} {
		s.admin(func(c *client.Client) (err error) {
			for _, name := range topics {
				_, failed := admin.New(c).SetRetention(s.ctx, admin.RetentionPolicy{Filter: name, MaxAge: age})
				err = errors.Join(err, failed)
			}
			return err
		})
		s.admin(func(c *client.Client) error {
			r, err := admin.New(c).Retention(s.ctx)
			expired := 0
			for _, p := range r.GetTrimPoints() {
				if p.Seq > last {
					expired++
				}
			}
			if expired < len(topics) {
				return errors.Join(errors.New("some messages haven't expired"), err)
			}
			return nil
		})
	}
	all = append(all, s.put(message{Topic: topics[0]}), s.put(message{Topic: topics[len(topics)-1]}), event{Kind: end})

	d := s.dial()
	events := follow(d, reading{Filter: s.all(), UntilTip: true})
	first := <-events
	s.expect(first, all[0])
	s.receive(events, all[1:]...)
	s.read(d, first.Own, all[1:]...)
}
