package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc64"
	"os"
	"path/filepath"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
)

// inspect runs the checks that need a quiet cluster.
func (r *rig) inspect(ctx context.Context) {
	verify := func(ctx context.Context) error { return r.chorale(ctx, "verify", "--deep") }
	r.check(ctx, "comparison of the nodes' files", verify)
	r.check(ctx, "check of the bucket", r.checkBucket)
	r.check(ctx, "comparison with a restored backup", r.restore)
}

// check runs one of the final checks, unless the run has ended early.
func (r *rig) check(ctx context.Context, name string, run func(context.Context) error) {
	if ctx.Err() != nil || r.alive.Err() != nil {
		return
	}
	r.say("%s", name)
	limited, cancel := context.WithTimeout(ctx, 3*patience)
	defer cancel()
	if err := insist(limited, run); err == nil {
		r.did(name, 1)
	} else if ctx.Err() == nil {
		r.note(kindWrong, name, err.Error(), r.now())
	}
}

// checkBucket looks for lost objects and for orphans. Erasures have deleted the orphans of the planned events.
func (r *rig) checkBucket(ctx context.Context) error {
	objects, err := api.NewAdminClient(r.operator.Conn()).CheckObjects(ctx, &api.CheckObjectsRequest{})
	if err == nil && len(objects.Lost)+len(objects.Orphans) > 0 {
		return fmt.Errorf("the bucket has lost the objects %v, and has the orphans %v", objects.Lost, objects.Orphans)
	}
	return err
}

// restore updates the backup, restores it to a new cluster, and compares the messages of both clusters.
func (r *rig) restore(ctx context.Context) error {
	kept, err := admin.New(r.operator).Retention(ctx)
	if err != nil {
		return err
	}
	if kept.OldestSeq <= 1 && r.Duration > 2*r.Retention {
		return errors.New("retention has deleted nothing")
	}
	// Otherwise, both clusters would keep deleting.
	for _, filter := range []string{"**", priceTopics + "**"} {
		if _, err := admin.New(r.operator).SetRetention(ctx, admin.RetentionPolicy{Filter: filter}); err != nil {
			return err
		}
	}
	if err := r.backUp(ctx, 0); err != nil {
		return err
	}
	defer r.begin("restore")()
	restored, err := r.newCluster("restored", nil, "restored")
	if err != nil {
		return err
	}
	n := restored.Nodes[0]
	n.Rejoin()
	key := filepath.Join(r.data, "backup.key")
	if err := os.WriteFile(key, []byte(r.backupKey.String()+"\n"), 0o600); err != nil {
		return err
	}
	if err := r.chorale(ctx, "restore", r.backupDir(), "--identity", key, "--id", n.Name, "--data", n.Dir); err != nil {
		return err
	}
	defer restored.Stop()
	if err := restored.Start(ctx); err != nil {
		return err
	}
	c, err := r.dial(restored, r.tokens["operator"])
	if err != nil {
		return err
	}
	defer c.Close()
	want, err := digestOf(ctx, r.operator)
	if err != nil {
		return err
	}
	got, err := digestOf(ctx, c)
	if err != nil {
		return err
	}
	if got != want || want.messages == 0 {
		return fmt.Errorf("the restored cluster has %+v, and the original has %+v", got, want)
	}
	r.did("restored message", got.messages)
	return nil
}

type digest struct {
	messages int
	sum      uint64
}

// digestOf reads the topics that no longer change. Wills and retention still change those of the visitors.
func digestOf(ctx context.Context, c *client.Client) (d digest, err error) {
	h := crc64.New(crc64.MakeTable(crc64.ECMA))
	filters := []string{liveTopics + "**", bulkTopics + "**", priceTopics + "**", "long/out/**"}
	err = each(ctx, c, client.SubscribeOptions{Filters: filters, Until: client.AtTip()}, func(m client.Delivery) {
		d.messages++
		fmt.Fprintf(h, "%d %d %s %s\n", m.Seq, m.Time.UnixNano(), m.Topic, m.Payload)
	})
	d.sum = h.Sum64()
	return d, err
}
