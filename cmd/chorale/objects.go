package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"
	"chorale/internal/wait"
	"chorale/node"
	"chorale/node/replica/offload"
	"chorale/segments/objects"

	"github.com/spf13/cobra"
)

const objectsLong = `Compare the object store (tiered storage) with the cluster's list of data files. The command
lists four things:

  lost     objects that the cluster needs, but the store doesn't have
  orphan   objects that this cluster wrote but will never use, such as interrupted uploads
  foreign  directories and objects that don't belong to this cluster
  pin      backups and restored clusters that keep objects of this cluster from being deleted

--delete-orphans shows the orphans, asks for confirmation, and deletes them. This is safe at any
time. Use --yes in scripts. The command never deletes anything else.

A pin is a marker in the store that stops the cluster from deleting objects that a backup or a
restored cluster still needs. If that backup or cluster no longer exists, remove its pin with
--unpin.

If you start a copy of a cluster from disk snapshots, the copy and the original share the same
objects, and one could delete what the other needs. So a cluster that may be such a copy is
"fenced": it deletes no objects. This also happens after all its machines have rebooted at once,
because the cluster can't tell that from a start from snapshots. --take-over allows this cluster
to delete objects again, and fences all other copies of it. Never use --take-over in a copy if
you still need the original.

Only the first node in --addr is asked, so you can check that a particular node reaches the store.
The command waits until that node has listed the whole store, and reports the progress every 5 s.
The exit code is 1 if an object is lost.`

type objectsCmd struct {
	adminCmd
	deleteOrphans, takeOver bool
	unpin                   string
}

func newObjectsCmd() *cobra.Command {
	var o objectsCmd
	cmd := o.command(&cobra.Command{
		Use: "objects", Short: "Find lost and unused objects in the object store", Long: objectsLong,
		Example: "  chorale objects\n  chorale objects --delete-orphans", Args: cobra.NoArgs,
	}, o.run)
	cmd.Flags().BoolVar(&o.deleteOrphans, "delete-orphans", false, "delete the objects that this cluster will never use")
	cmd.Flags().BoolVar(&o.takeOver, "take-over", false,
		"resume deleting objects; clones of this cluster can then delete none")
	cmd.Flags().StringVar(&o.unpin, "unpin", "", "remove the pin `name`, which protects a backup's objects from deletion")
	cli.AddYes(cmd)
	return cmd
}

func (o *objectsCmd) run(cmd *cobra.Command, all *client.Client, _ []string) error {
	c, err := o.DialOnly(all.Addresses()[0]) // an answer from another node would hide that this one can't use its store
	if err != nil {
		return err
	}
	defer c.Close()

	if err := o.confirm(cmd, c); err != nil {
		return err
	}

	q := &api.CheckObjectsRequest{TakeOver: o.takeOver, Unpin: o.unpin}
	r, err := checkObjects(cmd, c, q)
	if err == nil && o.deleteOrphans && r.Fenced {
		err = offload.ErrFenced
	}
	if err == nil && o.deleteOrphans && len(r.Orphans) > 0 {
		r, err = deleteOrphans(cmd, c, r.Orphans)
	}
	if errors.Is(err, client.ErrUnavailable) && len(all.Addresses()) > 1 {
		return fmt.Errorf("%w\nThis command asks only the first node. To ask another one, name it with --addr", err)
	}
	if err != nil {
		return err
	}

	if o.json {
		err = printObject(cmd, r)
	} else {
		err = o.print(cmd.OutOrStdout(), r)
	}
	if err == nil && len(r.Lost) > 0 {
		err = fmt.Errorf("the object store has lost %s. Nodes that still have the files upload them again within 10 "+
			"minutes. Otherwise, copy them back from a full backup or an older version of the bucket",
			cli.Plural(len(r.Lost), "object"))
	}
	return err
}

// confirm says what --take-over and --unpin can destroy, and asks for confirmation.
func (o *objectsCmd) confirm(cmd *cobra.Command, c *client.Client) error {
	if o.takeOver {
		fmt.Fprintln(cmd.ErrOrStderr(), "This cluster will delete the objects that it doesn't need. "+
			"If it is a copy of another cluster, the original loses messages.")
	}
	if o.unpin != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "The backup or the restored cluster that has the pin %s becomes unusable.\n", o.unpin)
		return confirmRemoval(cmd, c, admin.Removal{Pin: o.unpin}, "Continue?")
	}
	if !o.takeOver {
		return nil
	}
	return cli.Confirm(cmd, "Continue?")
}

// deleteOrphans shows the orphans that were found, and asks for confirmation. The cluster then deletes all orphans,
// including any that have appeared in the meantime.
func deleteOrphans(cmd *cobra.Command, c *client.Client, known []*api.StoredObject) (*api.CheckObjectsResponse, error) {
	for _, x := range known {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s, %s\n", x.Key, cli.Bytes(x.Bytes))
	}
	if err := cli.Confirm(cmd, fmt.Sprintf("Delete %s?", cli.Plural(len(known), "orphan"))); err != nil {
		return nil, err
	}
	return checkObjects(cmd, c, &api.CheckObjectsRequest{DeleteOrphans: true})
}

// listingReportEvery is how often the command says how far the node has got with listing the object store.
const listingReportEvery = 5 * time.Second

// checkObjects makes the call, and reports its progress. The client must have only one node.
func checkObjects(cmd *cobra.Command, c *client.Client, q *api.CheckObjectsRequest) (*api.CheckObjectsResponse, error) {
	a := admin.New(c)
	ctx, cancel := context.WithCancel(cmd.Context())
	var reporter sync.WaitGroup
	defer reporter.Wait()
	defer cancel()

	reporter.Go(func() {
		for wait.Sleep(ctx, listingReportEvery) {
			// If the node has failed or waits for a leader, CheckObjects says so.
			if s, err := a.Status(ctx, ""); err == nil && s.LeaderId != "" {
				fmt.Fprintf(cmd.ErrOrStderr(), "chorale: waiting for the object store: %s listed so far\n",
					cli.Plural(s.ObjectStore.GetListedObjects(), "object"))
			}
		}
	})
	return a.CheckObjects(ctx, q)
}

func (o *objectsCmd) print(w io.Writer, r *api.CheckObjectsResponse) error {
	t := cli.Table(w)
	orphan := "orphan"
	if o.deleteOrphans {
		orphan = "deleted"
	}
	fmt.Fprintf(t, "store\t%s\nin use\t%s\n", r.Store.Url, objectsSummary(r.Store))

	for _, kind := range []struct {
		name string
		list []*api.StoredObject
	}{{"lost", r.Lost}, {orphan, r.Orphans}, {"foreign", r.Foreign}} {
		for _, x := range kind.list {
			fmt.Fprintf(t, "%s\t%s, %s\n", kind.name, x.Key, cli.Bytes(x.Bytes))
		}
	}

	for _, p := range r.Pins {
		fmt.Fprintf(t, "pin\t%s, %s for %q, since %s\n",
			p.Name, cli.Plural(p.Objects, "object"), p.PinnedBy, localTime(p.PinTime.AsTime()))
	}
	if r.Fenced {
		fmt.Fprintln(t, "fenced\tthe store doesn't list this node as an owner, so it deletes no objects. "+
			"Check the URL above. If it is right, this cluster may be a copy of another one: see --take-over in the help")
	}
	if len(r.Lost)+len(r.Orphans) == 0 {
		fmt.Fprintln(t, "result\tno lost objects and no orphans")
	}
	return t.Flush()
}

func objectsSummary(s *api.ObjectStoreStatus) string {
	text := fmt.Sprintf("%s in %s", cli.Bytes(s.Bytes), cli.Plural(s.Objects, "object"))
	if s.RetiredBytes > 0 {
		text += fmt.Sprintf(", %s more to be deleted", cli.Bytes(s.RetiredBytes))
	}
	if s.BorrowedBytes > 0 {
		text += fmt.Sprintf(", %s to be copied from the former cluster", cli.Bytes(s.BorrowedBytes))
	}
	return text
}

// printObjectStore adds the object store to the table of chorale status, if a node has one.
func printObjectStore(t io.Writer, nodes []cli.NodeStatus) {
	var store *api.ObjectStoreStatus
	var needed, fetched, requests, failed uint64
	var urls []string
	same := true
	for _, n := range nodes {
		if s := n.Status.GetObjectStore(); s != nil {
			urls = append(urls, n.Status.NodeId+": "+s.Url)
			same = same && (store == nil || store.Url == s.Url)
			store = s
			needed += s.NeededBytes
			fetched += s.FetchedBytes
			requests += s.Requests
			failed += s.Errors
		}
	}
	if store == nil {
		return
	}

	where := store.Url
	if !same {
		where = "warning: the nodes have different URLs, but must use the same store\n\t" + strings.Join(urls, "\n\t")
	}
	fmt.Fprintf(t, "object store\t%s\n\t%s\n\t%s, %s failed",
		where, objectsSummary(store), cli.Plural(requests, "request"), cli.Count(failed))
	if needed > 0 {
		fmt.Fprintf(t, ", %d %% of reads from the cache", 100*(needed-min(fetched, needed))/needed)
	}
	fmt.Fprintln(t)
}

// openObjectStore opens the object store at a URL, for a command that needs it now. Its errors don't repeat a wrong
// URL, which may contain a secret by mistake.
func openObjectStore(address string) (objects.Store, error) {
	store, err := node.OpenObjectStore(address)
	if err != nil {
		return nil, cli.Usagef("object store: %w", err)
	}

	if dir, ok := store.(objects.Dir); ok {
		if _, err := dir.FS.List("."); err != nil {
			return nil, fmt.Errorf("object store: %v: create the directory, or mount its file system", err)
		}
	}
	return store, nil
}

// addObjectStoreFlags adds the flags for the object store to chorale serve. Call the result after the flags are parsed.
func addObjectStoreFlags(cmd *cobra.Command, c *node.Config) (open func() error) {
	f := cmd.Flags()
	address := f.String("object-store", "", "tiered storage: `URL` for old files (s3://, gs://, file://)")
	f.Var((*localHistory)(&c.LocalHistory), "local-history", "history to keep on disk: 500GiB, 30d")
	f.Var((*cli.Size)(&c.ObjectCacheBytes), "object-cache-size", "disk space for caching the object store")
	f.Var(cli.PositiveDuration(&c.DeleteObjectsAfter), "keep-old-objects",
		"keep deleted files in the object store this long")
	return func() (err error) {
		if *address == "" {
			return nil
		}
		c.ObjectStore, err = node.OpenObjectStore(*address)
		if err != nil {
			return cli.Usagef("object store: %w", err)
		}
		return nil
	}
}

// localHistory is the value of --local-history.
type localHistory offload.LocalHistory

func (l *localHistory) Set(s string) error {
	var size cli.Size
	var age time.Duration
	var ok bool
	switch {
	case s == "all":
		ok = true
	case strings.HasSuffix(s, "B"): // a size needs its full unit, because "30" or "30m" is more likely an age
		ok = size.Set(s) == nil && size > 0
	default:
		ok = cli.PositiveDuration(&age).Set(s) == nil
	}

	if !ok {
		return errors.New("want a size such as 500GiB, an age such as 30d, or all")
	}
	*l = localHistory{Bytes: int64(size), Age: age}
	return nil
}

func (l *localHistory) String() string {
	switch {
	case l.Bytes > 0:
		return cli.Bytes(uint64(l.Bytes))
	case l.Age > 0:
		return cli.DurationString(l.Age)
	}
	return "all"
}

func (l *localHistory) Type() string { return "limit" }
