package replica

import (
	"fmt"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// CheckConditions checks the syntax of the filters in a batch's conditions.
//
// A condition can depend on whether the topics that match some filters have changed. The replica calls this function
// so that an invalid filter never enters the log. The service calls it before it checks the caller's rights to them.
func CheckConditions(b *message.Batch) error {
	for _, u := range b.Conditions {
		if err := topic.CheckFilters(u.Filters...); err != nil {
			return fmt.Errorf("condition: %w", err)
		}
	}
	return nil
}
