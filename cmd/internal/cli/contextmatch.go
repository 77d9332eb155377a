package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/textfile"

	health "google.golang.org/grpc/health/grpc_health_v1"
)

// This file decides whether a context applies to a command that has its own addresses, as in "chorale status --addr
// NODE". The command needs the context's CA and token if NODE is in the context's cluster, and must not give the token
// away if it isn't.
//
// The rule: an address belongs to the cluster if the context lists it, or if a node that the context lists names it as
// a member. For example, the context lists n1 to n3, and the command names a new node n4. The command asks one of n1 to
// n3 for the members, and sends the token to n4 only if that answer has n4's address.
//
// What n4 says about itself proves nothing, and neither does its certificate, because one CA can sign the certificates
// of many clusters. See cmd/DESIGN.md.

const (
	// probeTimeout limits the attempt to connect to an address without credentials.
	probeTimeout = time.Second
	// membersTimeout limits the request for the members. It leaves time to pass over a node that is down.
	membersTimeout = 5 * time.Second
	// retryPause is the least time between two checks of a command that waits.
	retryPause = time.Second
)

// contextFlag is the value of --context, and what is known about that context and the command's addresses.
type contextFlag struct {
	// name is the context that the command uses, or NoContext.
	name string
	// candidate is a context that applies only if the command's addresses belong to its cluster, or "". It equals name
	// if the user has demanded it with --context.
	candidate string
	// mismatch says why the candidate doesn't apply. It is nil until the addresses have been checked.
	mismatch  error
	checkedAt time.Time
}

// Set implements pflag.Value.
func (f *contextFlag) Set(name string) error {
	f.name = name
	return nil
}

// Type implements pflag.Value.
func (f *contextFlag) Type() string { return "string" }

// String implements pflag.Value.
func (f *contextFlag) String() string { return f.name }

// matchContext applies the candidate if the addresses belong to its cluster. If they don't, the command goes on without
// a context, for example to reach "chorale dev". That is an error only if the user has demanded the context.
func (n *Connection) matchContext() error {
	f := &n.context
	demanded := f.candidate == f.name
	hasAllSettings := !demanded && n.TLS.CA != "" && n.hasCredentials()
	if f.candidate == "" || hasAllSettings {
		return nil
	}

	if f.mismatch == nil {
		if err := n.applyCandidate(demanded); err != nil {
			f.mismatch = fmt.Errorf("context %s wasn't used: %w", f.candidate, err)
			f.checkedAt = time.Now()
		} else {
			*f = contextFlag{name: f.candidate}
		}
	}
	if demanded {
		return f.mismatch
	}
	return nil
}

// applyCandidate checks the addresses, and then takes the settings that n lacks from the candidate.
func (n *Connection) applyCandidate(demanded bool) error {
	var saved Connection
	if err := saved.load(n.context.candidate); err != nil {
		return err
	}

	if demanded { // n has the settings of the context already, with the user's flags on top
		saved.TLS, saved.Token, saved.TokenFile = n.TLS, n.Token, n.TokenFile
	}
	if n.TLS.CA != "" && !sameCA(n.TLS.CA, saved.TLS.CA) {
		return Usagef("the command has another CA than the context")
	}
	if err := saved.checkBelong(n.Addrs); err != nil {
		contexts, _ := UserContexts() // load has found it
		return fmt.Errorf("%w\nA context applies only to its own addresses and to the members of its cluster. "+
			"To use it with another address, add that address to the line \"addr\" in %s",
			err, contexts.File(saved.context.name))
	}

	// Take all credentials or none. Nodes prefer a token, so a saved one would override the command's own certificate.
	n.TLS.CA = saved.TLS.CA
	if !n.hasCredentials() {
		n.TLS, n.Token, n.TokenFile = saved.TLS, saved.Token, saved.TokenFile
	}
	return nil
}

func (n *Connection) hasCredentials() bool {
	return n.Token != "" || n.TokenFile != "" || n.TLS.Cert != "" || n.TLS.Key != ""
}

// checkBelong returns an error unless all the addresses belong to the cluster of n. It sends n's credentials only to
// n.Addrs.
func (n *Connection) checkBelong(addresses []string) error {
	unlisted := without(addresses, n.Addrs)
	if len(unlisted) == 0 {
		return nil
	}

	// A node that doesn't suit the CA can't be used with the context anyway. So a command for a development cluster
	// neither contacts the production cluster, nor waits if that is unreachable.
	if err := probeTLS(unlisted, n.TLS.CA); err != nil {
		return err
	}

	members, err := n.memberAddresses((*api.MemberStatus).GetApiAddress)
	if err != nil {
		return fmt.Errorf("can't ask its cluster whether %s is a member: %w", unlisted[0], err)
	}
	if outside := without(unlisted, members); len(outside) > 0 {
		return fmt.Errorf("%s isn't a member of its cluster, or hasn't joined yet. The members are at %s.\n"+
			"If a new node can't join, its log says why", outside[0], strings.Join(members, ", "))
	}
	return nil
}

// CheckHTTPAddresses returns an error if the command uses a context with credentials, and one of the addresses isn't
// the HTTP address of a member. A command must call it before it sends its credentials to HTTP addresses.
func (n *Connection) CheckHTTPAddresses(addresses []string) error {
	o, err := n.WithCredentials(client.Options{})
	anonymous := !n.hasCredentials() && o.TokenSource == nil
	if err != nil || anonymous || n.context.name == NoContext {
		return err
	}

	members, err := n.memberAddresses((*api.MemberStatus).GetHttpAddress)
	if err != nil {
		return fmt.Errorf("can't ask for the HTTP addresses of the members: %w", err)
	}
	if outside := without(addresses, members); len(outside) > 0 {
		return Usagef("the credentials of context %s can't go to %s, because its members serve HTTP at %s. "+
			"For other addresses, use --context %s, and give --addr and the credentials yourself",
			n.context.name, outside[0], strings.Join(members, ", "), NoContext)
	}
	return nil
}

// probeTLS connects without credentials, and returns an error if a node doesn't suit the CA. "" means plain text.
func probeTLS(addresses []string, ca string) error {
	var anonymous Connection
	anonymous.TLS.CA = ca
	c, err := anonymous.DialWithoutRetries(addresses...)
	if err != nil {
		return err
	}
	defer c.Close()

	// A health check needs no token, so the node doesn't record a refused call.
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	for _, address := range addresses {
		_, err := health.NewHealthClient(c.Conn()).Check(ctx, &health.HealthCheckRequest{}, client.OnNode(address))
		if errors.Is(err, client.ErrTLS) {
			return fmt.Errorf("with its TLS settings: %w", err)
		}
	}
	return nil
}

// memberAddresses asks one of n.Addrs for one address of each member. That includes the nodes that are joining.
func (n *Connection) memberAddresses(addressOf func(*api.MemberStatus) string) (addresses []string, _ error) {
	c, err := n.DialWithoutRetries(n.Addrs...)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), membersTimeout)
	defer cancel()
	answer, err := api.NewStreamClient(c.Conn()).GetStatus(ctx, &api.GetStatusRequest{MembersOnly: true})
	if err != nil {
		return nil, err
	}
	if answer.ClusterId == "" { // such a node can't tell the members from the nodes of other clusters
		return nil, fmt.Errorf("node %s has no cluster yet", answer.NodeId)
	}

	for _, m := range answer.Members {
		if address := addressOf(m); address != "" {
			addresses = append(addresses, address)
		}
	}
	return addresses, nil
}

// without returns the addresses that aren't in a list. It doesn't resolve names, because the owner of a name could
// point it at a member for the check, and elsewhere for the connection.
func without(addresses, list []string) []string {
	normalize := func(address string) string {
		address = strings.ToLower(address)
		if port, isLocal := strings.CutPrefix(address, "localhost:"); isLocal {
			return "127.0.0.1:" + port
		}
		return address
	}

	return slices.DeleteFunc(slices.Clone(addresses), func(address string) bool {
		return slices.ContainsFunc(list, func(listed string) bool { return normalize(listed) == normalize(address) })
	})
}

// sameCA reports whether two values of --tls-ca are equal, or name files with the same content.
func sameCA(a, b string) bool {
	pemA, errA := textfile.Read(a, textfile.SettingsBytes)
	pemB, errB := textfile.Read(b, textfile.SettingsBytes)
	return a == b || (errA == nil && errB == nil && pemA == pemB)
}

// RetryContext reports whether a context that didn't apply may apply now, for example because a new node has joined its
// cluster. If so, the next Dial checks the addresses again.
func (n *Connection) RetryContext() bool {
	if !n.contextMayApplyLater() || time.Since(n.context.checkedAt) < retryPause {
		return false
	}
	n.context.mismatch = nil
	return true
}

func (n *Connection) contextMayApplyLater() bool {
	return n.context.mismatch != nil && !isMistake(n.context.mismatch)
}

// IsPermanent reports whether waiting can't cure an error of this connection.
func (n *Connection) IsPermanent(err error) bool { return isMistake(err) && !n.contextMayApplyLater() }

// isMistake reports whether an error comes from wrong settings or credentials. An expired JWT doesn't count, because
// another program may be about to renew it.
func isMistake(err error) bool {
	denied := errors.Is(err, client.ErrDenied) && api.Reason(err) != api.ReasonTokenExpired
	return denied || errors.Is(err, client.ErrTLS) || errors.As(err, new(*UsageError))
}
