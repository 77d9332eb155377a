package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"chorale/api"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stateTimeout is how long a node may take to capture its state.
const stateTimeout = time.Minute

// Layout reports the data files of one node, and what a sample of readers would read from them. It lists the files of
// the sorted run that has the given seq. If no run has it, the node chooses the newest run of the highest tier.
func (a *Admin) Layout(ctx context.Context, seq uint64) (*api.Layout, error) {
	return administer(ctx, a, api.AdminClient.GetLayout, &api.GetLayoutRequest{Seq: seq})
}

// VerifyFiles reports the state of each data file of one node. To choose the node, dial only its address, and set
// Options.Fixed. If deep is true, the node first reads each file, and repairs those that are damaged. The node sends
// the list in pages, and Options.StallAfter applies to each page.
func (a *Admin) VerifyFiles(ctx context.Context, deep bool) (report *api.VerifyFilesResponse, err error) {
	err = a.client.try(ctx, func(ctx context.Context, n *node) error {
		report, err = a.verifyFiles(ctx, n, deep)
		return err
	})
	return report, err
}

// verifyFiles joins the pages of one node.
func (a *Admin) verifyFiles(ctx context.Context, n *node, deep bool) (*api.VerifyFilesResponse, error) {
	var files []*api.FileCheck
	q := &api.VerifyFilesRequest{Deep: deep}
	for {
		pageCtx, cancel := context.WithTimeout(ctx, a.client.stall)
		page, err := n.admin.VerifyFiles(pageCtx, q)
		cancel()
		if err != nil {
			return nil, err
		}
		files = append(files, page.Files...)
		if !page.More || len(page.Files) == 0 {
			page.Files = files
			return page, nil
		}
		last := files[len(files)-1]
		q.AfterSeq, q.AfterHash = last.FirstSeq, last.Hash
	}
}

// CheckObjects compares the object store with one node's list of files, after the changes that q asks for.
func (a *Admin) CheckObjects(ctx context.Context, q *api.CheckObjectsRequest) (*api.CheckObjectsResponse, error) {
	return administer(ctx, a, api.AdminClient.CheckObjects, q)
}

// ReadState writes the replicated state of a node to w, for a backup. It returns the first response, which describes
// the node.
func (a *Admin) ReadState(ctx context.Context, w io.Writer) (from *api.ReadStateResponse, err error) {
	var failed error // of w
	open := func(ctx context.Context, n *node) (api.Admin_ReadStateClient, error) {
		return n.admin.ReadState(ctx, &api.ReadStateRequest{})
	}
	err = stream(ctx, a.client, stateTimeout, open, func(r *api.ReadStateResponse) bool {
		if r.NodeId != "" {
			from = r
		}
		_, failed = w.Write(r.Data)
		return failed == nil
	})
	if failed != nil {
		return from, failed
	}
	return from, err
}

// ReadFile writes a data file to w, for a backup. The file is identified by its SHA-256, and the caller must check
// the data against it. If a node fails, the download continues from the next node. The error is fs.ErrNotExist if no
// running node has the file.
func (a *Admin) ReadFile(ctx context.Context, hash [32]byte, w io.Writer) error {
	c := a.client
	var offset, size uint64
	var failed error // of w
	var asked, lacking []*node
	failing := false
	// A node that lacks the file isn't failing. If its backoff kept growing, a backup would wait a second for
	// each file that compaction has replaced.
	defer func() {
		for _, n := range lacking {
			c.nodes.worked(n)
		}
	}()
	err := c.tryExcept(ctx, &asked, func(ctx context.Context, n *node) error {
		asked = append(asked, n)
		err := receive(ctx, c.stall, func(ctx context.Context) (api.Admin_ReadFileClient, error) {
			return n.admin.ReadFile(ctx, &api.FetchFileRequest{Hash: hash[:], Offset: offset})
		}, func(r *api.FetchFileResponse) bool {
			var written int
			written, failed = w.Write(r.Data)
			size, offset = r.Size, offset+uint64(written)
			return failed == nil
		})
		switch {
		case status.Code(err) == codes.NotFound:
			lacking = append(lacking, n)
			return errors.New("it doesn't have the file")
		case err == nil && failed == nil && offset < size:
			err = io.ErrUnexpectedEOF
		}
		failing = failing || err != nil && !api.Unreached(err)
		return err
	})
	switch {
	case failed != nil:
		return failed
	case len(lacking) > 0 && !failing && errors.Is(err, ErrUnavailable):
		return fmt.Errorf("no node has the file: %w", fs.ErrNotExist)
	}
	return err
}
