package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"

	"chorale/client"
	"chorale/cmd/internal/messagefile"

	"github.com/spf13/cobra"
)

// An import leaves marks for later runs. A mark is a number that it uses of another producer, a marker, without storing
// a message. A marker is set while it has an odd number of marks. There are two markers:
//
//   - One depends on the file's content. It is set if the cluster has refused a message. That message has used up its
//     number, so the next run would skip it and report success.
//   - One depends on the file's path. It is set while only a part of the file is stored. An edited file has another
//     hash, so its import would store that part again.

func marker(text []byte) client.ProducerID {
	sum := sha256.Sum256(text)
	return client.ProducerID(sum[:])
}

func markerOfRefusals(file client.ProducerID) client.ProducerID { return marker(file[:]) }

// markerOfPath returns the same marker for each spelling of a path. Stdin and pipes keep the name that they were given.
func (p *importCmd) markerOfPath(path string) client.ProducerID {
	absolute, _ := filepath.Abs(path)
	if resolved, err := filepath.EvalSymlinks(absolute); err == nil {
		path = resolved
	}
	return marker(fmt.Appendf(nil, "path %q %q %q", p.name, p.template, path))
}

// markerOfStart returns the marker that version 28b8b188 sets instead of markerOfPath. The import obeys and clears it.
func (p *importCmd) markerOfStart(first messagefile.Entry) client.ProducerID {
	if p.template != "" {
		first.Time = "" // that version gives records no time
	}
	return marker(fmt.Appendf(nil, "first %q %q %q %q %q", p.name, first.Topic, first.Time, first.Headers, first.Payload))
}

// anySet reports whether one of the markers is set.
func anySet(ctx context.Context, c *client.Client, markers ...client.ProducerID) (bool, error) {
	for _, id := range markers {
		if marks, err := lastNumber(ctx, c, id); err != nil || marks%2 == 1 {
			return err == nil, err
		}
	}
	return false, nil
}

// mark sets or clears markers. The caller must have the right to publish to the topic.
func (r *importRun) mark(
	cmd *cobra.Command, c *client.Client, topic string, set bool, markers ...client.ProducerID,
) error {
	ctx := cmd.Context()
	for _, id := range markers {
		isSet, err := anySet(ctx, c, id)
		if err != nil {
			return err
		}
		if isSet == set {
			continue
		}

		o := client.PublisherOptions{Producer: id, GiveUpAfter: r.timeout, OnWait: r.onWait(cmd)}
		pub, err := newPublisher(cmd, c, o)
		if err != nil {
			return err
		}
		defer pub.Close(ctx)

		neverStored := client.Message{Topic: topic, ExpectedLastSeq: new(uint64(1 << 62))}
		if _, err := pub.Publish(ctx, neverStored).Wait(ctx); !errors.As(err, new(*client.ConditionError)) {
			return fmt.Errorf("couldn't record for later runs whether the import is complete: %w", err)
		}
	}
	return nil
}

var (
	// errImported has its own exit code, so that a script can accept it.
	errImported = errors.New("this content is already imported, so nothing was stored. " +
		"To store it again, such as after a deletion, choose a new --name")

	errEdited = errors.New("the file differs from an earlier version of which only a part is imported, and " +
		"that part would be stored twice.\n" +
		"If that import was interrupted, the cluster has the first messages of that version, up to the interruption: " +
		"repeat it with the unchanged file and flags. If it has used --skip-bad, the cluster has all but the skipped " +
		"lines: import a file with only those.\nTo store all lines of this file, choose a new --name. " +
		"To have them only once, first delete their topics, but only if those have no other messages that you need")

	errRefusedBefore = errors.New("the import is incomplete: the cluster has refused lines of an earlier run. They are " +
		"missing, although the summary counts them as stored before. Use chorale publish for them")
)
