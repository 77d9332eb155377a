// Package netns builds a network of hosts from Linux network namespaces. Real processes on these hosts can be
// disconnected from each other in one or both directions, lose or delay packets, and move to other addresses.
//
// Call Enter first. It restarts the program in its own network namespace, so that the machine's network isn't affected.
// Nothing is left behind, even if the program is killed: the namespaces are anonymous, and the processes on the hosts
// die with the program. The package doesn't need root if ordinary users may create namespaces.
package netns

// Enter sets this environment variable, so that the child process knows that it runs in the namespace.
const variable = "CHORALE_TEST_NAMESPACE"

var missing error

// Missing returns why Enter couldn't create a namespace, or nil if the program runs in one.
func Missing() error { return missing }
