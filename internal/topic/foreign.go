package topic

import (
	"fmt"
	"strings"
)

// Users of MQTT and NATS write "plant/#" or "plant.>" out of habit. If that were a valid name, a policy, a right or a
// subscription for it would succeed, and apply to nothing. So neither a filter nor a topic can have such a level.

// foreignWildcards maps the wildcards of MQTT and NATS to ours.
var foreignWildcards = map[string]string{"#": subtree, ">": subtree, "+": star}

// ForeignWildcard reports whether a level is "#", "+" or ">", or ends with a dot and one of these. Such a level is
// invalid. Others can have these characters, as "+49" and "c#" do.
func ForeignWildcard(level string) bool {
	word := level[strings.LastIndexByte(level, '.')+1:]
	return word == "#" || word == "+" || word == ">"
}

// foreignViolation returns what is wrong with a name or a filter that has a ForeignWildcard, or "".
func foreignViolation(s string) string {
	if !strings.ContainsAny(s, "#+>") {
		return ""
	}

	var found string
	levels := strings.Split(s, "/")
	for i, level := range levels {
		if ForeignWildcard(level) {
			last := len(level) - 1
			found = level[last:]
			levels[i] = strings.ReplaceAll(level[:last], ".", "/") + foreignWildcards[found]
		}
	}
	if found == "" {
		return ""
	}

	return fmt.Sprintf("'%s' is a wildcard of MQTT or NATS, which Chorale doesn't allow; "+
		"in a filter, * is any one level and ** everything below, as in %.90q", found, strings.Join(levels, "/"))
}
