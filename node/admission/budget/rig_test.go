//go:build !race

package budget_test

import (
	"fmt"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/rpc"
	"chorale/node/service"
	"chorale/node/service/servicetest"
	"chorale/node/transport/handshake"
	"chorale/node/web"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials/insecure"
)

// slackBytes is how much a connection may hold beyond twice its charge.
const slackBytes = 256 << 10

// mostBytes limits the charge for a visit. It is far less than a large message for each slot of a member, because an
// honest member would then lose its connection. That would be 225 MiB. How many messages 16 members have on their way
// depends on the scheduler, and has reached 83 MiB.
const mostBytes = 128 << 20

// rig is a node in memory, with both protocols. It runs in virtual time, so a test knows when the node has done
// all that it can. The tests measure the heap of the process, and must not be parallel.
type rig struct {
	*servicetest.Node
	t          *testing.T
	budget     *budget.Budget
	server     *rpc.Server
	root       *service.Caller
	secret     string // of an operator, so that no quota gets in the way
	grpc, http port
	tasks      sync.WaitGroup

	beforeHTTPWrite func(response []byte) // if not nil, see pausedWriter
}

// run runs a test on a node that is never short of memory.
func run(t *testing.T, test func(*rig)) { runWithin(t, 8<<30, test) }

func runWithin(t *testing.T, budgetBytes int64, test func(*rig)) {
	if testing.Short() {
		t.Skip("it collects garbage thousands of times")
	}
	start(t, budgetBytes, test)
}

func start(t *testing.T, budgetBytes int64, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for timers
		log := hclog.NewNullLogger()
		r := &rig{Node: servicetest.Solo(t, true), t: t}
		r.budget = budget.New(budget.Limits{Bytes: budgetBytes, Connections: 100, Processors: 1000}, log)
		s := service.New(service.Options{
			Replica: r.Replica, Log: log, Budget: r.budget, ElectionTimeout: time.Second, Plaintext: true,
			Members: func() []*api.MemberStatus { return nil },
		})
		r.root = must.Get(s.Authenticate(t.Context(), service.Credentials{}, service.GetStatus))
		r.secret = do(r, service.CreateToken, &api.CreateTokenRequest{
			Name: "ops", Rights: &api.Rights{Admin: []string{"**"}},
		}).Secret
		r.grpc, r.http = make(port), make(port)
		r.server = rpc.New(rpc.Options{Service: s, Credentials: insecure.NewCredentials(), Self: handshake.Node{
			ID: r.ID(), Cluster: r.State().Cluster, Directory: func() (none members.Directory) { return none },
		}})
		site := r.newHTTPServer(s)
		r.tasks.Go(func() { _ = r.server.Serve(r.grpc) })
		r.tasks.Go(func() { _ = site.Serve(r.http) })
		t.Cleanup(func() {
			r.server.Stop()
			site.Close()
			r.tasks.Wait()
			s.End()
		})
		synctest.Wait()
		test(r)
	})
}

func (r *rig) newHTTPServer(s *service.Service) *http.Server {
	site := &http.Server{HTTP2: &http.HTTP2Config{}, Protocols: &http.Protocols{}}
	site.Protocols.SetHTTP1(true)
	site.Protocols.SetUnencryptedHTTP2(true)

	handler := &web.Handler{Service: s, Next: web.Monitoring(s, false), Now: time.Now}
	site.Handler = http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if r.beforeHTTPWrite != nil {
			w = pausedWriter{w, r.beforeHTTPWrite}
		}
		handler.ServeHTTP(w, q)
	})

	budget.CountRequests(site)
	return site
}

func do[Q, R any](r *rig, call *service.Unary[Q, R], q *Q) *R {
	r.t.Helper()
	answer, err := call.Do(r.t.Context(), r.root, q)
	if err != nil {
		r.t.Fatal(err)
	}
	return answer
}

// port is a listener for pipes. They have no buffers, so the clients hold nothing that they haven't read.
type port chan net.Conn

func (p port) Accept() (net.Conn, error) {
	if conn, open := <-p; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (p port) Close() error   { close(p); return nil }
func (p port) Addr() net.Addr { return &net.TCPAddr{} }

// visit is what a client does on one connection.
type visit struct {
	name     string
	port     port
	greeting []byte // is handled before the request is sent
	request  []byte
	read     func(net.Conn) // must keep nothing of what it reads
	then     func()         // if not nil, is called after the request
}

// check fails the test if the node holds more than twice what it has charged for a visit. It looks twice: while the
// request waits for the Raft log, and when the answer waits for the client. It returns the higher charge.
func (r *rig) check(v visit) (charged int64) {
	r.t.Helper()
	before := r.usage()
	near, far := net.Pipe()
	v.port <- r.budget.Add(far)
	var client sync.WaitGroup
	client.Go(func() { v.read(near) })
	if v.greeting != nil {
		near.Write(v.greeting)
		synctest.Wait()
	}
	resume := make(chan struct{})
	r.BeforeWrite.Store(new(func() { <-resume }))
	client.Go(func() { near.Write(v.request) })
	synctest.Wait()
	if r.budget.Status().Calls > 0 {
		charged = r.compare(v.name+", before it is stored", r.usage(), before)
	}
	close(resume)
	if v.then != nil {
		time.Sleep(time.Second)
		v.then()
	}
	time.Sleep(2 * time.Second)
	synctest.Wait()
	var unread usage
	if r.budget.Status().Calls > 0 {
		unread = r.usage()
	}
	near.Close()
	client.Wait()
	r.Until("the connection ends", func() bool { return r.budget.Status().Open == 0 })
	time.Sleep(time.Second)
	if unread != (usage{}) { // what the visit has stored is in both figures
		charged = max(charged, r.compare(v.name+", with an unread answer", unread, r.usage()))
	}
	runtime.KeepAlive(v)
	return charged
}

// usage is bytes. The windows of files have a budget of their own, so the heap leaves them out.
type usage struct{ heap, charged int64 }

func (r *rig) usage() usage {
	synctest.Wait()
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return usage{int64(m.HeapAlloc) - r.Status().History.WindowBytes, r.budget.Status().ChargedBytes}
}

func (r *rig) compare(what string, with, without usage) (charged int64) {
	r.t.Helper()
	used, charged := with.heap-without.heap, with.charged-without.charged
	if used > 2*charged+slackBytes || charged > mostBytes {
		r.t.Errorf("%s: the node holds %d KiB, and has charged %d KiB", what, used>>10, charged>>10)
	} else if max(used, charged) > 4*slackBytes {
		r.t.Logf("%s: holds %d KiB, charged %d KiB", what, used>>10, charged>>10)
	}
	return charged
}

// shapes are the subtrees of a that rig.publish fills. The messages of each are costly in another way.
var shapes = []string{"large", "headers", "tiny"}

// tinyHeaders fill a message. Each takes three bytes in a record.
var tinyHeaders = slices.Repeat([]*api.Header{{Key: "k"}}, message.MaxHeaderBytes/3-100)

func (r *rig) publish(shape string) {
	var all []*api.Message
	switch shape {
	case "headers":
		all = numbered(40, func(i int) *api.Message {
			return &api.Message{Topic: fmt.Sprint("a/headers/", i), Headers: tinyHeaders}
		})
	case "large":
		payload := []byte(strings.Repeat("x", 900<<10))
		all = numbered(40, func(i int) *api.Message {
			return &api.Message{Topic: fmt.Sprint("a/large/", i), Payload: payload}
		})
	case "tiny":
		all = numbered(20_000, func(i int) *api.Message { return &api.Message{Topic: fmt.Sprint("a/tiny/", i)} })
	}
	for part := range slices.Chunk(all, len(all)/20) {
		do(r, service.Send, &api.SendRequest{Messages: part})
	}
}

func numbered[T any](n int, one func(i int) T) (all []T) {
	for i := range n {
		all = append(all, one(i))
	}
	return all
}

// fill gives each listing much to list.
func (r *rig) fill() {
	for _, shape := range shapes {
		r.publish(shape)
	}
	filters := numbered(200, func(i int) string { return fmt.Sprint("a/", i) })
	for i := range 30 {
		name := fmt.Sprint("a/listed/", i)
		do(r, service.CreateGroup, &api.GroupConfig{Name: name, Filters: filters, Slots: 256})
		do(r, service.CreateToken, &api.CreateTokenRequest{
			Name: fmt.Sprint("t", i), Rights: &api.Rights{Subscribe: filters[:50]},
		})
	}
	r.keepMember()
	do(r, service.Commit, r.commit(numbered(3, func(i int) *api.Message {
		return &api.Message{Topic: "a/quiet", InputSeq: uint64(i + 1), Failure: "failed", Headers: tinyHeaders}
	})...))
	time.Sleep(time.Minute)
}

// keepMember lets a member own the only slot of the group a/owned.
func (r *rig) keepMember() {
	q := &api.JoinGroupRequest{Group: &api.GroupConfig{Name: "a/owned", Filters: []string{"a/quiet"}, Slots: 1}}
	r.tasks.Go(func() {
		_ = service.JoinGroup.Do(r.t.Context(), r.root, q, func(*api.JoinGroupResponse) error { return nil })
	})
	time.Sleep(time.Second)
}
