package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/node/registers"
	"chorale/node/replica"
)

// registers returns this node's access to the registers.
func (s *core) registers() registers.Table {
	return registers.Table{Source: s.replica.State(), LeaderVersion: s.leaderVersion}
}

// leaderVersion implements registers.Table.LeaderVersion.
func (s *core) leaderVersion(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	end, err := GetEnd.atLeader(ctx, s.asNode(), &api.GetEndRequest{})
	if err != nil {
		return 0, fmt.Errorf("%w: the leader did not confirm the state of the groups: %w", replica.ErrUnavailable, err)
	}
	return end.RegistersVersion, nil
}
