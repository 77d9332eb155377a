package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/internal/cli"

	"github.com/spf13/cobra"
)

const verifyLong = `Check that the replicas are consistent: that all nodes have the same data files. It is enough to
name one node in --addr, because the command finds the others. The exit code is 1 if a node
differs or does not answer.

By default, the command only compares the hashes that the nodes have recorded for their files.
With --deep, every node first reads all its files, at 64 MiB per second, and repairs damaged
ones. Each node also checks its own files regularly (see --scrub-every in "chorale serve"). The
newest messages, which aren't in a data file yet, are not compared.

--deep includes the cold files, which are only in the object store. Each node downloads all of
them, so mind the cost of that traffic. The command fails if a node can't read one.`

type verifyCmd struct {
	statusCmd
	deep bool
}

func newVerifyCmd() *cobra.Command {
	v := verifyCmd{}
	cmd := &cobra.Command{
		Use:     "verify",
		Short:   "Compare the data files of all nodes",
		Long:    verifyLong,
		Example: "  chorale verify\n  chorale verify --deep --json",
		Args:    cobra.NoArgs,
		RunE:    v.run,
	}
	v.AddFlags(cmd)
	cmd.Flags().BoolVar(&v.json, "json", false, "print a JSON object")
	cmd.Flags().BoolVar(&v.deep, "deep", false, "make every node first read all its data files, and repair damaged ones")
	return cmd
}

func (v *verifyCmd) run(cmd *cobra.Command, _ []string) error {
	c, err := v.Dial()
	if err != nil {
		return err
	}
	defer c.Close()

	members, err := v.ask(cmd.Context(), c)
	if err != nil {
		return err
	}
	members = withUnasked(members)

	// A node can be a moment behind the others, especially after it has read all its files. So if there are
	// differences, ask all nodes again, up to five times.
	const tries = 5
	var nodes []nodeFiles
	var differences []difference
	var incomplete error
	reporter := newWaitReporter(cmd.ErrOrStderr())
	for try := 0; ; try++ {
		nodes = nodes[:0]
		for i, n := range members {
			deep := v.deep && try == 0
			done := reportIfSlow(cmd.ErrOrStderr(), "node "+n.Address+" is checking its data files")
			nodes = append(nodes, v.filesOf(cmd.Context(), n, deep))
			done()

			if errors.Is(nodes[i].Err, client.ErrDenied) {
				return nodes[i].Err
			}
			if deep { // keep the error, so that a later try without --deep doesn't hide it
				members[i].Err = nodes[i].Err
				incomplete = cmp.Or(incomplete, nodes[i].checkColdRead())
			}
		}
		if err := cmd.Context().Err(); err != nil {
			return err
		}

		differences = compareFiles(nodes)
		damaged := slices.ContainsFunc(differences, difference.isDamage)
		if len(differences) == 0 || damaged || try == tries { // report damage now, before a repair hides it
			break
		}
		reporter.report("the nodes have different files, but may be about to catch up")
		time.Sleep(time.Second)
	}

	if err := v.printFiles(cmd.OutOrStdout(), nodes, differences); err != nil {
		return err
	}
	if n := len(differences); slices.ContainsFunc(differences, difference.isDamage) {
		return fmt.Errorf("%s, and a file is damaged. A node repairs it if an intact copy exists: see chorale status, "+
			"and run chorale verify again. If the damage stays, copy the file back from a backup", cli.Plural(n, "difference"))
	} else if n > 0 {
		return fmt.Errorf("%s. This can be temporary, because nodes copy missing files from each other, "+
			"and finish compactions at different times: see chorale status, "+
			"and run chorale verify again when no node is copying", cli.Plural(n, "difference"))
	}
	for _, n := range nodes {
		if errors.Is(n.Err, client.ErrNotReady) || errors.Is(n.Err, client.ErrTLS) {
			return fmt.Errorf("a node was not compared: %w", n.Err)
		} else if n.Err != nil {
			return fmt.Errorf("node %s was not compared: if chorale members list shows it, start it, or remove it with "+
				"chorale members delete. Otherwise, leave it out of --addr: %w", cmp.Or(n.id, n.Address), n.Err)
		}
	}
	return incomplete
}

// withUnasked appends an entry with an error for each member that couldn't be asked. This happens after a restart, when
// nodes don't know the address of a member that is down.
func withUnasked(nodes []cli.NodeStatus) []cli.NodeStatus {
	for _, m := range newest(nodes).Members {
		isMember := func(n cli.NodeStatus) bool {
			return n.Status.GetNodeId() == m.NodeId || (n.Status == nil && n.Address == m.ApiAddress)
		}
		if !slices.ContainsFunc(nodes, isMember) {
			nodes = append(nodes, cli.NodeStatus{
				Status: &api.GetStatusResponse{NodeId: m.NodeId}, Err: errors.New("its address is unknown"),
			})
		}
	}
	return nodes
}

// nodeFiles lists the data files of a node. Err is set if the request failed.
type nodeFiles struct {
	cli.NodeStatus
	id          string
	files       []*api.FileCheck
	oldest, end uint64 // seqs
}

// checkColdRead returns an error if a deep check has passed over a cold file.
func (n nodeFiles) checkColdRead() error {
	i := slices.IndexFunc(n.files, func(f *api.FileCheck) bool { return f.State == api.FileCheck_COLD && !f.Verified })
	if i < 0 {
		return nil
	}
	return fmt.Errorf("the check is incomplete: node %s hasn't read the cold file %s. Run the command again. "+
		"If that doesn't help, check the node's --object-store", n.id, n.files[i].Name)
}

// filesOf asks a node for its files. If deep is set, the node reads them first.
func (v *verifyCmd) filesOf(ctx context.Context, n cli.NodeStatus, deep bool) nodeFiles {
	// Even a deep check begins with a plain list, because its timeout depends on the sizes of the files.
	listed := v.listFiles(ctx, n, false, pageTimeout(nil))
	if !deep || listed.Err != nil {
		return listed
	}

	read := v.listFiles(ctx, n, true, pageTimeout(listed.files))
	for _, f := range listed.files { // the node reports damage only once, and may have repaired it by now
		if f.State != api.FileCheck_BAD {
			continue
		}
		if i := slices.IndexFunc(read.files, func(g *api.FileCheck) bool { return g.Name == f.Name }); i >= 0 {
			read.files[i] = f
		}
	}
	return read
}

// pageTimeout returns how long a node may take to answer if it must read one of the files first. A node reads 64 MiB
// per second, but a busy disk can be slower.
func pageTimeout(files []*api.FileCheck) time.Duration {
	const base, slowRate = 10 * time.Second, 8 << 20
	var largest uint64
	for _, f := range files {
		largest = max(largest, f.Bytes)
	}
	return base + time.Duration(largest/slowRate)*time.Second
}

// listFiles implements filesOf. The timeout applies to each page of the list.
func (v *verifyCmd) listFiles(ctx context.Context, n cli.NodeStatus, deep bool, timeout time.Duration) nodeFiles {
	out := nodeFiles{NodeStatus: n, id: n.Status.GetNodeId()}
	if out.Err != nil {
		return out
	}

	c, err := v.DialPatiently(n.Address, timeout)
	if err != nil {
		out.Err = err
		return out
	}
	defer c.Close()

	r, err := admin.New(c).VerifyFiles(ctx, deep)
	if err != nil {
		out.Err = err
		return out
	}

	out.files = r.Files
	out.oldest, out.end = r.OldestSeq, r.EndSeq
	return out
}

// difference is a file that isn't the same on all nodes.
type difference struct {
	Node    string `json:"node_id"`
	File    string `json:"file"`
	First   uint64 `json:"first_seq"`
	Last    uint64 `json:"last_seq"`
	Reason  string `json:"reason"`
	damaged bool
}

func (d difference) isDamage() bool { return d.damaged }

// compareFiles compares the nodes that answered. A node may lag behind, or delete old files earlier than the others.
// So a node isn't expected to have files outside its own range of seqs.
func compareFiles(nodes []nodeFiles) (out []difference) {
	// The first node that lists a file is the reference for it. Both maps have the file's name as their key.
	named := map[string]*api.FileCheck{}
	by := map[string]string{}
	for _, n := range nodes {
		for _, f := range n.files {
			if named[f.Name] == nil {
				named[f.Name] = f
				by[f.Name] = n.id
			}
		}
	}

	for _, n := range nodes {
		if n.Err != nil {
			continue
		}

		has := map[string]bool{}
		add := func(f *api.FileCheck, reason string) {
			out = append(out, difference{n.id, f.Name, f.FirstSeq, f.LastSeq, reason, f.State == api.FileCheck_BAD})
		}
		for _, f := range n.files {
			has[f.Name] = true
			switch {
			case f.State == api.FileCheck_MISSING:
				add(f, cmp.Or(f.Why, "missing"))
			case f.State == api.FileCheck_BAD:
				add(f, "damaged: "+f.Why)
			case string(named[f.Name].Hash) != string(f.Hash):
				add(f, fmt.Sprintf("has hash %x, on node %s %x", f.Hash, by[f.Name], named[f.Name].Hash))
			}
		}

		for name, f := range named {
			inRange := f.FirstSeq <= n.end && f.LastSeq >= n.oldest
			if !has[name] && inRange {
				add(&api.FileCheck{Name: name, FirstSeq: f.FirstSeq, LastSeq: f.LastSeq},
					"in different files than on node "+by[name])
			}
		}
	}

	slices.SortFunc(out, func(a, b difference) int {
		return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(a.File, b.File), cmp.Compare(a.Node, b.Node))
	})
	return out
}

func (v *verifyCmd) printFiles(w io.Writer, nodes []nodeFiles, differences []difference) error {
	type row struct {
		Node        string `json:"node_id"`
		Address     string `json:"address"`
		Files       int    `json:"files"`
		Bytes       uint64 `json:"bytes"`
		Oldest      uint64 `json:"oldest_seq"`
		End         uint64 `json:"last_seq"`
		Differences int    `json:"differences"`
		Error       string `json:"error,omitempty"`
	}
	out := struct {
		UpTo        uint64       `json:"compared_until_seq"`
		Nodes       []row        `json:"nodes"`
		Differences []difference `json:"differences"`
	}{Differences: append([]difference{}, differences...)}

	compared := false
	for _, n := range nodes {
		r := row{Node: n.id, Address: n.Address, Files: len(n.files), Oldest: n.oldest, End: n.end}
		for _, f := range n.files {
			r.Bytes += f.Bytes
		}
		for _, d := range differences {
			if d.Node == n.id {
				r.Differences++
			}
		}
		if n.Err != nil {
			r.Error = n.Err.Error()
		} else if !compared || n.end < out.UpTo {
			out.UpTo = n.end
			compared = true
		}
		out.Nodes = append(out.Nodes, r)
	}
	if v.json {
		return cli.JSON(w, out)
	}

	t := cli.Table(w)
	fmt.Fprintln(t, "NODE\tFILES\tBYTES\tMESSAGES\tDIFFERENCES\tADDRESS")
	for _, r := range out.Nodes {
		if r.Error != "" {
			fmt.Fprintf(t, "%s\tno answer\t\t\t\t%s\n", cmp.Or(r.Node, "?"), r.Address)
			continue
		}
		fmt.Fprintf(t, "%s\t%d\t%s\t%s\t%d\t%s\n",
			r.Node, r.Files, cli.Bytes(r.Bytes), seqRange(r.Oldest, r.End), r.Differences, r.Address)
	}
	if err := t.Flush(); err != nil {
		return err
	}

	const most = 20
	if len(differences) > 0 {
		fmt.Fprintln(t, "\nNODE\tMESSAGES\tFILE AND DIFFERENCE")
	}
	for _, d := range differences[:min(len(differences), most)] {
		fmt.Fprintf(t, "%s\t%s\t%s: %s\n", d.Node, seqRange(d.First, d.Last), d.File, d.Reason)
	}
	if n := len(differences) - most; n > 0 {
		fmt.Fprintf(t, "and %d more: use --json\n", n)
	}

	if out.UpTo == 0 {
		fmt.Fprintln(t, "\nNothing was compared: the messages are not in data files yet.")
	} else {
		fmt.Fprintf(t, "\nCompared up to message %s, the newest that all nodes have in files.\n", cli.Count(out.UpTo))
	}
	return t.Flush()
}

func seqRange(first, last uint64) string {
	if last < max(first, 1) {
		return "none"
	}
	return cli.Count(first) + " to " + cli.Count(last)
}
