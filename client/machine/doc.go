// Package machine runs a service that builds its state from a part of the stream.
//
// Experimental: any minor version can change this package. It still loads the snapshots of earlier ones.
//
// The program supplies a [State] with the methods Apply, Save and Load. Start the same program on several machines.
// Each instance loads the newest snapshot, and applies the messages after it. One instance is active: it publishes the
// outputs, exactly once, and stores snapshots in the cluster. The others are standbys with the same state.
//
//	service, err := machine.New(c, newOrders, machine.Options{Name: "shop/billing", Filters: []string{"shop/orders/**"}})
//	...
//	err = service.Run(ctx)
//
// docs/tutorials/build-a-service.md is the guide, and docs/examples/orders is a complete program. Package
// machinetest tests a state without a cluster.
//
// # Rules for the state
//
// All instances must compute the same state, also when they replay old messages.
//
//   - Apply may use only the state and the event. It must not read the clock, random numbers, files or other systems,
//     and must not depend on the order of a map. Use Event.Time and timers instead of the clock.
//   - Apply must have no effects outside the state. Publish a message, and let a consumer group act on it.
//   - Save must write the same bytes for the same state. encoding/json does, because it sorts the keys of maps.
//     encoding/gob doesn't, and protocol buffers do only with the option Deterministic.
//   - Change Options.Version if Apply computes another state, or Save writes other bytes.
//
// At each snapshot, the standbys compare their state with it. If it differs, Run returns [ErrDiverged].
//
// # Deleted, missing and bad inputs
//
// A deletion is an event: Apply gets the messages, and then an Event with Deleted set, also after a restart. The
// service soon stores a snapshot. An erasure waits for that, and removes the older snapshots.
//
// If Apply panics, an output is refused, or inputs are missing that the state needs, the service is held up. Its log,
// Status.Problem and "chorale groups show" say why. "chorale groups skip" lets all instances go on with the same state.
//
// # Topics and rights
//
// A service named N is the consumer group N, and uses the topics _services/N/*. Deleting the group deletes them. Its
// token must be allowed to publish to N and to the outputs' topics, and to subscribe to N and to the filters.
package machine
