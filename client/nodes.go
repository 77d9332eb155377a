package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/credentials/local"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// learnEvery is the longest time between two refreshes of an active client's list of members. In a rolling restart,
// each node may get a new address. The client must learn one of these before the last node stops.
const learnEvery = 15 * time.Second

// nextLearning returns the time of the next refresh. It is random, so that a crowd doesn't ask at the same moment.
func nextLearning() time.Time { return time.Now().Add(learnEvery - rand.N(learnEvery/3)) }

// node is an address and its connection.
type node struct {
	address string
	learned bool // the address came from the cluster, not from the program
	renews  bool // the client has a TokenSource
	conn    *link
	stream  api.StreamClient
	groups  api.GroupsClient
	loads   loadQueue

	// See names.go.
	name  *hostName // nil unless the program has given a DNS name
	spare int       // which IP address of the name it tries first; 0 for the given node itself

	// Guarded by nodes.mu:
	member   string    // the advertised address of the member behind address, or address itself if that is unknown
	fallback bool      // the client uses it only while all other nodes fail
	failures int       // in a row
	rest     time.Time // end of the backoff; zero if the node works
	hangs    bool      // it has failed by not answering
	probedAt time.Time // when reconsider has last started a probe
}

// nodes is the list of nodes that a client knows.
type nodes struct {
	client      *Client
	choice      NodeChoice
	patience    patience
	source      TokenSource // that of the options, or nil
	token       string      // that of the options, or ""
	options     []grpc.DialOption
	credentials credentials.TransportCredentials
	system      system
	jitter      float64 // scales this client's delays of hedging

	seed    maphash.Seed  // of the ranking; a global one would be drawn before a simulation fixes the random numbers
	key     uint64        // random; see streamRoute and callRoute
	streams atomic.Uint64 // how many streams have got a key
	calls   atomic.Int64  // how many single calls are running

	learnFirst   sync.Once
	learnedFirst chan struct{} // closed when a client with AllNodes has asked for the members

	mu      sync.Mutex
	list    []*node       // copy-on-write; the program's addresses come before the learned ones
	turn    int           // the counter of inTurn
	direct  bool          // a given address has led straight to a member, so the client can probably reach the others, too
	reached bool          // a node has ever answered
	cluster string        // ID of the cluster, "" until a node reports it
	learnAt time.Time     // when the client asks for the members again
	asked   bool          // it has asked for them before
	silent  bool          // since a node last worked, an attempt to connect got no answer
	awaited *node         // it has connected slowly, and no call has used it yet; may be nil
	busyAt  time.Time     // when a long wait for a busy node has last ended
	changed chan struct{} // closed and replaced when an attempt to connect or a ping ends
}

// dialNodes returns the nodes at these addresses. Nothing is connected yet.
func dialNodes(c *Client, addresses []string, o Options) (*nodes, error) {
	if len(addresses) == 0 {
		return nil, errors.New("no node address given")
	}

	s := &nodes{
		client: c, choice: o.Nodes, seed: maphash.MakeSeed(), key: rand.Uint64(),
		source: o.TokenSource, credentials: insecure.NewCredentials(), jitter: 0.5 + rand.Float64(),
		learnedFirst: make(chan struct{}), changed: make(chan struct{}), patience: newPatience(o.StallAfter),
		system: realSystem(), token: o.Token,
	}
	if len(addresses) > 1 && o.Nodes == GivenFirst { // it can fail over already, so it spares the nodes a call at first
		s.learnAt = nextLearning()
	}

	s.options = append(api.DialOptions(), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: handshakeTimeout, MaxDelay: handshakeTimeout}, // only a link retries
		MinConnectTimeout: handshakeTimeout,
	}))

	source, err := o.tokenSource()
	if err != nil {
		return nil, err
	}
	if source != nil { // before onceIfUnsafe, because a call that lacks its token was never sent
		s.options = append(s.options, source.dialOptions()...)
	}
	s.options = append(s.options, api.WithCallContext(s.nameCluster)...)
	s.options = append(s.options, grpc.WithChainUnaryInterceptor(onceIfUnsafe))
	s.options = append(s.options, grpc.WithReadBufferSize(0)) // noticeSocket adds a buffer

	if o.TLS != nil {
		s.credentials = bufferedTLS{credentials.NewTLS(o.TLS)}
	}
	if source != nil && o.TLS == nil {
		if i := slices.IndexFunc(addresses, func(a string) bool { return !api.Loopback(a) }); i >= 0 {
			return nil, fmt.Errorf(
				"refusing to send the token to %s in plain text, because others could read it: use TLS, or leave out the token",
				addresses[i])
		}
		// The client may learn more addresses from the cluster. These credentials connect only to loopback addresses.
		s.credentials = local.NewCredentials()
	}
	s.options = append(s.options, o.DialOptions...)

	for _, a := range addresses {
		if err := s.add(&node{address: a, name: parseHostName(a)}); err != nil {
			return nil, errors.Join(fmt.Errorf("address %q: %w", a, err), s.close())
		}
	}
	return s, nil
}

// add adds a node to the list.
func (s *nodes) add(n *node) (err error) {
	n.member = n.address
	if n.spare > 0 { // it probably leads to another member than the given node does
		n.member = fmt.Sprint(n.address, "#", n.spare)
	}
	n.renews = s.source != nil
	n.conn = &link{nodes: s, node: n}
	n.loads.link = n.conn
	n.stream, n.groups = api.NewStreamClient(n.conn), api.NewGroupsClient(n.conn)

	// A channel has several goroutines, so an unused node gets none. But only gRPC can check the other forms of address.
	if !hostPort.MatchString(n.address) {
		n.conn.channel, err = n.conn.newChannel()
		if err != nil {
			return err
		}
	}
	s.list = append(slices.Clone(s.list), n)
	return nil
}

// nameCluster adds the cluster ID, once it is known, to the metadata of a call, so that nodes of other clusters
// refuse the call. GetStatus is exempt and works on any node.
func (s *nodes) nameCluster(ctx context.Context, method string) context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cluster == "" || method == api.Stream_GetStatus_FullMethodName {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, api.ClusterKey, s.cluster)
}

// belongs checks that node n is in the client's cluster, which is the first cluster that any node reported. The
// cluster argument is the ID that n reported, or "" if n hasn't joined a cluster yet.
func (s *nodes) belongs(n *node, cluster string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reached = true // even if the node stalls after this answer
	s.cluster = cmp.Or(s.cluster, cluster)
	if cluster == "" || cluster == s.cluster {
		return nil
	}
	return n.otherCluster(cluster, s.cluster)
}

func (n *node) otherCluster(theirs, ours string) *nodeError {
	return &nodeError{
		kind:     ErrOtherCluster,
		node:     n.address,
		text:     fmt.Sprintf("it belongs to cluster %s, not to %s", theirs, ours),
		retry:    n.learned, // another cluster may have reused a former member's address
		answered: true,
	}
}

func (s *nodes) all() []*node {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.list
}

// inTurn returns the addresses of all nodes for the download of a file. The working ones come first, and take turns.
func (s *nodes) inTurn() (addresses []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.ranked(s.key)
	preferred := slices.DeleteFunc(slices.Clone(list), func(n *node) bool { return n.fallback })

	s.turn++
	for i := range preferred { // they are at the front of the list
		list[i] = preferred[(i+s.turn)%len(preferred)]
	}

	slices.SortStableFunc(list, byRest)
	for _, n := range list {
		if n.spare == 0 { // OnNode chooses among the spares
			addresses = append(addresses, n.address)
		}
	}
	return addresses
}

// worked forgets a node's failures. From time to time it asks the node for the other members.
func (s *nodes) worked(n *node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.forgetFailures()
	s.client.state.served.Store(true)
	s.reached = true
	s.silent = false

	needsClusterID := s.cluster == "" && !s.asked // most unary calls don't report it
	due := needsClusterID || time.Now().After(s.learnAt)
	if due && s.choice != GivenOnly && s.client.start(func() { s.learn(n) }) == nil {
		s.learnAt = nextLearning()
		s.asked = true
	}
}

// learn asks a node for the members of the cluster, and replaces the previously learned nodes with these members.
// It returns the node's answer. With GivenOnly, it only asks.
func (s *nodes) learn(from *node) (*api.GetStatusResponse, error) {
	var remote peer.Peer
	st, err := from.stream.GetStatus(s.client.ctx, &api.GetStatusRequest{MembersOnly: true}, grpc.Peer(&remote))
	if s.choice == GivenOnly {
		return st, err
	}
	if err == nil {
		err = s.belongs(from, st.ClusterId)
	}
	member := s.reachedMember(from, st, remote.Addr)

	var left []*node
	defer func() { // after the unlock, because closing takes the lock, and can take seconds
		for _, n := range left {
			n.conn.close()
		}
	}()

	s.mu.Lock()
	defer s.mu.Unlock()
	if status.Code(err) == codes.PermissionDenied { // a user token may not see the members, so don't ask again at once
		s.learnAt = nextLearning()
		return nil, err
	}
	if err != nil || st.ClusterId == "" {
		s.learnAt = time.Time{} // ask the next node that works
		return nil, err
	}
	s.learnAt = nextLearning()

	// Drop the learned nodes that are no longer members. Only the new addresses then remain in "unknown".
	unknown := map[string]bool{}
	for _, m := range st.Members {
		unknown[m.ApiAddress] = m.ApiAddress != ""
	}
	s.list = slices.DeleteFunc(slices.Clone(s.list), func(n *node) bool {
		gone := n.learned && !unknown[n.address]
		if gone {
			left = append(left, n)
		}
		delete(unknown, n.address)
		return gone
	})

	for _, m := range st.Members {
		if unknown[m.ApiAddress] {
			delete(unknown, m.ApiAddress)
			_ = s.add(&node{address: m.ApiAddress, learned: true}) // skip invalid addresses
		}
	}
	from.member = cmp.Or(member, from.member)
	s.markFallbacks(st.Members)
	return st, nil
}

// markFallbacks decides over which nodes the client spreads. The caller holds the lock.
func (s *nodes) markFallbacks(members []*api.MemberStatus) {
	alive := map[string]bool{} // by advertised address
	for _, m := range members {
		alive[m.ApiAddress] = m.Gossip == "alive"
	}
	for _, n := range s.list {
		_, isMember := alive[n.member]
		n.conn.direct.Store(isMember)
	}
	s.direct = s.direct || slices.ContainsFunc(s.list, func(n *node) bool { return !n.learned && alive[n.member] })

	for _, n := range s.list {
		n.fallback = n.learned || n.spare > 0
		if s.choice == AllNodes && s.direct {
			n.fallback = !alive[n.member]
			delete(alive, n.member) // a member with two addresses must not get two shares
		}
	}
}

func (s *nodes) close() (err error) {
	for _, n := range s.all() {
		err = errors.Join(err, n.conn.close())
	}
	return err
}
