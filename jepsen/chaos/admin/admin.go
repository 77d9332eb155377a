// Package admin does what an operator does during a test: it asks nodes about their files and
// members, and changes members.
package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"

	"google.golang.org/grpc/metadata"
)

const retryEvery = 100 * time.Millisecond

// Eventually repeats try until it succeeds. If ctx ends first, the returned error wraps ctx.Err()
// and says why try failed.
func Eventually(ctx context.Context, try func() error) error {
	var last error
	if wait.Retry(ctx, retryEvery, func() error {
		err := try()
		if last == nil || ctx.Err() == nil { // otherwise err may only say that ctx has ended
			last = err
		}
		return err
	}) == nil {
		return nil
	}
	return timeout{last, ctx.Err()}
}

// timeout prints the last error of the attempts, but unwraps to that of the context. That is how a run tells a stalled
// cluster from a failure of the tool.
type timeout struct{ last, cause error }

func (t timeout) Error() string { return "gave up waiting: " + t.last.Error() }

func (t timeout) Unwrap() error { return t.cause }

// Files returns the files in a node's manifest and their state. If deep is set, the node reads the files to check them.
// The client must be connected to that node only.
func Files(ctx context.Context, c *client.Client, deep bool) ([]*api.FileCheck, error) {
	report, err := admin.New(c).VerifyFiles(ctx, deep)
	return report.GetFiles(), err
}

// LocalMembers returns the members that a node itself knows, sorted, as "NAME ROLE DESIRED-ROLE". The client must be
// connected to that node only.
func LocalMembers(ctx context.Context, c *client.Client) (members []string, err error) {
	// Mark the call as forwarded, so that the node answers it without asking the leader.
	list, err := admin.New(c).Members(metadata.AppendToOutgoingContext(ctx, api.ForwardedKey, "1"))
	for _, m := range list.GetMembers() {
		if m.Role != api.Member_NONE || m.DesiredRole != api.Member_NONE {
			members = append(members, fmt.Sprintf("%s %v %v", m.NodeId, m.Role, m.DesiredRole))
		}
	}

	slices.Sort(members)
	return members, err
}

// Change makes a membership change. Like an operator, it tries again while the cluster can't make the change. If the
// outcome of an attempt is unknown, a retry may be refused because that attempt has succeeded. In that case, Change
// succeeds if the member's desired role is already the given role.
func Change(
	ctx context.Context, c *client.Client, node string, change admin.MemberChange, role api.Member_Role,
) error {
	uncertain := false
	return Eventually(ctx, func() error {
		err := admin.New(c).ChangeMember(ctx, node, change)
		uncertain = uncertain || errors.Is(err, client.ErrUncertain)
		if uncertain && errors.Is(err, client.ErrRefused) {
			if m, e := member(ctx, c, node); e == nil && m.GetDesiredRole() == role {
				return nil
			}
		}
		return err
	})
}

// AwaitRole waits until the leader says that both the current role and the desired role of a node are the given role.
func AwaitRole(ctx context.Context, c *client.Client, node string, role api.Member_Role) error {
	return Eventually(ctx, func() error {
		m, err := member(ctx, c, node)
		if err == nil && (m.GetRole() != role || m.GetDesiredRole() != role) {
			err = fmt.Errorf("%s has the role %v and should have %v, want %v", node, m.GetRole(), m.GetDesiredRole(), role)
		}
		return err
	})
}

// member returns what the leader knows about a node, or nil if it doesn't know the node.
func member(ctx context.Context, c *client.Client, node string) (*api.Member, error) {
	list, err := admin.New(c).Members(ctx)
	if err != nil {
		return nil, err
	}
	if list.LeaderId != list.NodeId {
		return nil, fmt.Errorf("%s can't reach a leader", list.NodeId)
	}

	if i := slices.IndexFunc(list.Members, func(m *api.Member) bool { return m.NodeId == node }); i >= 0 {
		return list.Members[i], nil
	}
	return nil, nil
}
