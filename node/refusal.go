package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"chorale/api"
	"chorale/membership"
	"chorale/node/admission/budget"
	"chorale/node/replica/datadir"
	"chorale/node/rpc"
	"chorale/node/status"
	"chorale/node/transport/secure"

	"github.com/oklog/run"
)

// This file handles a refusal: an error that says that the node must not run with its data directory, for example
// because the directory is damaged or the node was removed. With Config.StayUp, such a node doesn't exit. It runs
// without Raft, and tells operators and other nodes the reason. See membership/DESIGN.md.

// saveRefusal saves the error with which the node ends, if a restart could otherwise harm data.
func (p *process) saveRefusal(cause error) {
	if p.savedRefusal.Load() {
		return
	}

	r := datadir.RefusalOf(cause)
	if r == nil || !r.Reason.MustSave() || errors.As(cause, new(*datadir.Refusal)) { // the last one was read from disk
		return
	}

	if err := p.dir.SaveRefusal(r); err != nil {
		p.log.Error("can't save why this node must not run: don't restart it, because it could then use its data "+
			"directory again", "error", err)
		return
	}
	p.savedRefusal.Store(true)
}

// mustExit reports whether the node exits in spite of Config.StayUp, and lets its next start report the refusal. A node
// that has worked may have found damage that is only in its memory.
//
// MustSave is true for a reason that only other nodes can tell, such as a removal. The next start may not learn it
// again, so the node exits only if it has saved the reason.
func (p *process) mustExit(r *datadir.Refusal) bool {
	if r.Reason.MustSave() {
		return p.ran.Load() && p.savedRefusal.Load()
	}
	return p.hasServed.Load()
}

// refuse reports a refusal until p.ctx ends. It neither writes to the data directory nor locks it, so an operator can
// repair the directory from within the node's container.
//
// The tokens are in the Raft log, so the node can't check them. It tells every caller what /readyz tells, and no more.
func (p *process) refuse(r *datadir.Refusal) error {
	p.log.Error(refusesToRun, "reason", r.Reason, "error", r.Text)
	if err := p.openRefused(r); err != nil {
		if p.ctx.Err() != nil {
			return nil
		}
		return errors.Join(r, err)
	}
	if p.config.Listening != nil {
		p.config.Listening()
	}

	id := p.config.ID
	problem := status.Refused(id, r.Text)
	server := rpc.NewRefused(p.tls.Credentials(), &api.GetStatusResponse{
		NodeId: id, State: string(status.RoleRefused), NotReady: r.Text, Problems: status.Problems(problem),
	})
	p.http = newHTTPServer(refusedHandler(problem), p.log.Named("http"))
	budget.CountRequests(p.http)

	var g run.Group
	g.Add(func() error { return server.Serve(p.tls.Listen(p.api, secure.API)) }, func(error) {
		p.api.CloseAll() // Stop would wait for handshakes
		server.Stop()
	})
	g.Add(func() error { return p.http.Serve(p.tls.Listen(p.web, secure.HTTP)) }, func(error) { p.http.Close() })

	remind := func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-p.config.Reload:
				p.reload()
			case <-time.After(repeatEvery):
				p.log.Error(refusesToRun, "reason", r.Reason, "error", r.Text)
			}
		}
	}

	for _, actor := range []func(context.Context) error{p.gossip.Run, p.budget.Run, p.watchTLS, remind} {
		g.Add(func() error { return actor(p.ctx) }, func(error) { p.stop() })
	}
	return g.Run()
}

const refusesToRun = "this node refuses to run; its process stays up only to report why, " +
	"because a supervisor would restart it in a loop"

// openRefused opens the ports of the API, HTTP and gossip. It uses those files of the directory that it can read.
func (p *process) openRefused(r *datadir.Refusal) error {
	id, _ := datadir.ReadIdentity(p.config.Dir)
	p.host = id.Host
	p.knownPeers, _ = datadir.Peers(p.config.Dir)
	p.savedRevocations, _ = datadir.Revocations(p.config.Dir)

	if err := p.openTLS(); err != nil {
		return err
	}

	// listen binds all ports, but a refused node doesn't serve Raft.
	raftLayer, err := p.listen()
	if err != nil {
		return err
	}
	if err := raftLayer.Listener.Close(); err != nil {
		return err
	}

	return p.startGossip(membership.Meta{
		Cluster: id.Cluster, StartID: datadir.Random(), HasData: true, Refusal: string(r.Reason),
		API: p.addresses.API, HTTP: p.addresses.HTTP, Version: p.config.Version,
	}, func([]string) error { return nil })
}

func refusedHandler(problem status.Problem) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; version=0.0.4")
		fmt.Fprintf(w, "# TYPE chorale_ready gauge\nchorale_ready 0\n"+
			"# TYPE chorale_problem gauge\nchorale_problem{kind=%q,severity=%q} 1\n", problem.Kind, problem.Severity)
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, problem.String(), http.StatusServiceUnavailable)
	})
	return mux
}
