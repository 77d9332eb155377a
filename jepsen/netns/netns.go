// Package netns builds a network of hosts from Linux network namespaces. Real processes on these hosts can be
// disconnected from each other, in one or both directions, and can move to other addresses.
//
// Call Enter first. It restarts the program in its own network namespace, so that the network of the machine isn't
// affected. Nothing remains when the program ends, however it ends: namespaces have no names, and processes on the
// hosts are killed. The package doesn't need root if users may create namespaces.
package netns

// variable is set if Enter has restarted the program.
const variable = "CHORALE_TEST_NAMESPACE"

// missing is the error of Enter.
var missing error

// Missing returns why Enter couldn't create a namespace, or nil if the program runs in one.
func Missing() error { return missing }
