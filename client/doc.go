// Package client publishes and subscribes to messages in a Chorale cluster.
//
//	c, err := client.Dial([]string{"node1:7070", "node2:7070", "node3:7070"}, client.Options{})
//	defer c.Close()
//
// Any node can serve any request. Each publisher or subscription uses one node at a time, and fails over to another.
// The client learns the addresses of all nodes from the first one that answers, and spreads its work over them; see
// Options.Nodes. It refreshes that list only while it is in use, so an idle client can miss that all nodes were
// replaced. Give it DNS names that you can point at new machines.
// DialEnv takes the addresses and credentials from the environment.
//
// # TLS and tokens
//
// For a cluster with TLS, you need its CA and a secret from "chorale tokens create". TLSFiles loads the CA:
//
//	config, err := client.TLSFiles{CA: "ca.crt"}.Config()
//	c, err := client.Dial(addresses, client.Options{TLS: config, Token: os.Getenv("CHORALE_TOKEN")})
//
// To use a client certificate instead of a token, also set Cert and Key in TLSFiles. Calls fail with ErrTLS if the TLS
// settings don't match the node's, and with ErrDenied if the token is invalid or lacks a right. To change the secret
// while the program runs, set a TokenSource, such as TokenFile. If a publisher or a subscription exceeds a rate quota,
// it is slowed down.
//
// # Publishing
//
//	p, err := c.Publisher(client.PublisherOptions{})
//	defer p.Close(ctx)
//	r := p.Publish(ctx, client.Message{Topic: "app/orders/created", Payload: order})
//	ack, err := r.Wait(ctx) // ack.Seq is the message's position in the stream
//
// An acknowledged message is on the disks of a majority of the nodes. A publisher keeps messages
// in order and sends many at a time. It retries what was not acknowledged, and no message is
// stored twice. Publish blocks while too many messages are in flight. Flush waits until all
// messages are acknowledged; Close does the same and ends the publisher.
//
// PublishFunc calls a function with each outcome. This is faster than returning a Result. PublishAtomic stores
// several messages together or not at all. If you set Message.ExpectedLastSeq, the message is stored only if the
// last seq of its topic has that value. Otherwise, the error is a *ConditionError. Message.Unchanged is a condition
// on what you have read: no message must have matched some filters since a seq.
//
// To continue after a crash, set Producer in PublisherOptions. The new publisher fences the earlier ones, and
// Publisher.Open returns the number of the last message or atomic batch that they have sent to the cluster. To repeat
// messages, also set FirstNumber: the cluster then returns the original seq of each message that it already has.
// Producer IDs are separate for each token, so use the same token after the crash.
//
// # A topic per entity
//
// If each order has its own topic, load its messages, decide, and append on the condition that nothing has changed:
//
//	order, err := c.Load(ctx, "shop/orders/7", client.LoadOptions{})
//	version, err := c.Append(ctx, "shop/orders/7", order.Version, client.Message{Payload: []byte("paid")})
//
// If another writer was faster, the error wraps a *ConditionError. Load the order again.
//
// If an ID can have any characters, KeyLevel turns it into a valid level of a name.
//
// # Subscribing
//
//	s, err := c.Subscribe(ctx, client.SubscribeOptions{
//		Filters: []string{"app/orders/**"},
//		From:    client.First(),
//	})
//	defer s.Close()
//	for m, err := range s.Messages(ctx) {
//		if err != nil {
//			return err
//		}
//		fmt.Printf("%d %s %s\n", m.Seq, m.Topic, m.Payload)
//	}
//
// A subscription delivers exactly the messages that match its filters, in the order of the stream. Then it
// waits for new ones, unless Until is set. If the node fails, the subscription continues with the next
// message on another node. The client verifies each message and checks that none is missing. If a check fails,
// the error is a *ViolationError.
//
// If you need the current state instead of the history, start from Latest. You get the last message of each matching
// topic, and then all new ones. Client.Get returns the last message of one topic. To begin with the newest n messages,
// start from Last(n). To read while the cluster has no majority, set SubscribeOptions.AllowStale.
//
// SubscribeOptions.Until ends a subscription at the tip, a seq or a time. With Latest, you get the state at that
// moment. See also GetOptions.At, Client.Diff and Client.Backward.
//
// SubscribeOptions.OnLive tells you when the subscription has caught up.
//
// A large recovery arrives compressed. For recent messages on a slow link, set SubscribeOptions.Compress. For this
// option, the package registers gRPC's standard gzip compressor. The registration is global, so the gRPC servers in
// your program then accept gzip, too.
//
// To resume after a restart, save the subscription's Position as text. Later, unmarshal it and pass it to Resume. A
// position works on any node, since nodes keep no subscriber state. It covers only the messages that you have handled,
// so a timer can save it every few seconds, as the example of Resume does. To save a state together with its position,
// use Delivery.Position.
//
// If retention deletes messages before they are delivered, the subscription ends with a GapError. To continue instead,
// set SubscribeOptions.OnExpired. It reports each gap once, even if the program stops and resumes. There is one
// exception: the cluster forgets a topic whose messages have all expired. The gap in such a topic may be reported
// twice, or as a gap in a whole subtree.
//
// The deletion of topics is no gap. The subscription continues, and passes the event to SubscribeOptions.OnDeleted.
//
// Slow subscribers are never disconnected. Their memory use is bounded in both the client and the node. Use NextBatch
// to read millions of messages per second.
//
// # Consumer groups
//
// A group keeps the position in the cluster, and divides the topics among the instances of your program:
//
//	group := client.GroupOptions{Name: "app/billing", Filters: []string{"app/orders/**"}, Slots: 6}
//	err := c.Consume(ctx, client.ConsumeOptions{Group: group, DeadLetter: "app/failed"},
//		func(ctx context.Context, in client.Input) ([]client.Message, error) {
//			return []client.Message{{Topic: "app/invoices", Payload: in.Payload}}, nil
//		})
//
// The messages that the handler returns are stored exactly once. Permanent and Temporary mark its errors, and
// Client.Consumer returns a member that you can pause. Client.JoinGroup gives you control over each commit, and
// Client.Group says how far a group is behind. For a program with a state in memory, see docs/tutorials/snapshot.md.
// Package node/choraletest runs a cluster inside a test.
//
// # Waiting
//
// Publishers and subscriptions wait while no node can serve them, for example because there is no leader. Package slog
// warns of a long wait. To learn of all waits and their ends instead, set OnWait in their options or the client's:
//
//	OnWait: func(w client.Wait) { log.Print(w) }
//
// If the client has never reached any node, publishers and subscriptions fail after a few seconds, because the
// addresses are probably wrong. But they wait for a node that accepts the connection and is slow to answer, because it
// is probably busy. See Options.ConnectTimeout.
//
// A single call, such as Load, waits long enough for a change of the leader. See Options.GiveUpAfter.
//
// # Other packages
//
// Package client/admin has the calls for retention, deletion, tokens, quotas, members and settings, and the reports
// that diagnose a cluster, such as the status of a node.
// Package client/mirror copies subtrees from one cluster into another, exactly once.
//
// # Errors
//
// Use errors.Is to find out what your program can do about an error. See ErrInvalid and the
// variables next to it.
package client
