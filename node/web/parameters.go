package web

import (
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"chorale/internal/topic"
)

// This file parses the name in a request's path, and the parameters in its query.

// parseTarget sets x.name and x.query. If the path leaves its placeholder empty, a parameter can fill it. Browsers need
// that for the names . and .., which they remove from a path even if they are escaped: /v1/load/?topic=.. is unchanged.
func (x *exchange) parseTarget(placeholder, name string) error {
	if x.r.URL.ForceQuery {
		return errMalformedQuery
	}
	if placeholder == "" || name != "" {
		x.name = strings.Clone(name)
		return x.parseQuery(x.r.URL.RawQuery, x.operation.parameters)
	}

	err := x.parseQuery(x.r.URL.RawQuery, slices.Concat(x.operation.parameters, []string{placeholder}))
	x.name = x.query.Get(placeholder)
	x.query.Del(placeholder)
	return err
}

// maxParameters limits a query, including the repetitions of a parameter. It leaves room for a read's options.
const maxParameters = topic.MaxFilters + 100

var errMalformedQuery = invalid(
	"the query is malformed: percent-encode the characters %%, ?, & and ; in topics and values")

// parseQuery sets x.query. Unlike url.ParseQuery, it stops at the first parameter that the route doesn't accept.
func (x *exchange) parseQuery(query string, known []string) error {
	onlySeparators := query != "" && strings.Trim(query, "&") == ""
	if onlySeparators || strings.Contains(query, ";") {
		return errMalformedQuery
	}
	if strings.Count(query, "&") >= maxParameters {
		return invalid("the query has more than %d parameters: send fewer, and at most 10,000 filters", maxParameters)
	}

	x.query = url.Values{}
	for pair := range strings.SplitSeq(query, "&") {
		key, value, _ := strings.Cut(pair, "=")
		key, keyErr := url.QueryUnescape(key)
		value, valueErr := url.QueryUnescape(value)

		switch {
		case keyErr != nil || valueErr != nil:
			return errMalformedQuery
		case pair == "", key == "_": // jQuery and others add _ to get past caches
			continue
		case slices.Contains(polyfillParameters, key) && slices.Contains(known, "lastEventId"):
		case len(known) == 0:
			return invalid("unknown parameter %.16q: this path has no parameters", key)
		case !slices.Contains(known, key):
			return invalid("unknown parameter %.16q: use %s", key, strings.Join(known, ", "))
		case x.query.Has(key) && !x.repeatable(key):
			return invalid("parameter %s is repeated: give it once", key)
		}
		x.query.Add(key, strings.Clone(value))
	}
	return checkPluses(query)
}

// keyOf returns the decoded key of a pair in a query, or "" if it is malformed. A check that compared the encoded key
// would miss %66ilter, which parseQuery accepts as filter.
func keyOf(pair string) string {
	key, _, _ := strings.Cut(pair, "=")
	key, _ = url.QueryUnescape(key)
	return key
}

// withSpaces lists the parameters in which a + can't make a request miss its target: texts, and times.
var withSpaces = []string{"search", "where", "reason", "member", "from", "until", "at", "diff", "time"}

// formEncoded matches what the encoders of forms write. They escape all other characters, including slashes.
var formEncoded = regexp.MustCompile(`^[\w*.~%+-]*$`)

// checkPluses refuses a + that is probably meant as itself, as in filter=sms/+49. In a query it stands for a space, so
// the request would concern another name. It is accepted in a value that an encoder has written.
func checkPluses(query string) error {
	for pair := range strings.SplitSeq(query, "&") {
		_, value, _ := strings.Cut(pair, "=")
		if !strings.Contains(value, "+") || formEncoded.MatchString(value) {
			continue
		}
		if key := keyOf(pair); !slices.Contains(withSpaces, key) {
			return invalid("%.16s has a +, which stands for a space in a query: write %%2B for a plus, or %%20 for a space", key)
		}
	}
	return nil
}

// repeatable reports whether a parameter is a list.
func (x *exchange) repeatable(key string) bool {
	return slices.Contains([]string{"filter", "add_filter", "header", "unchanged", "fingerprint"}, key) ||
		slices.Contains(rightParameters, key) || (key == "name" && x.r.URL.Path == "/v1/groups")
}

// text returns a parameter as valid UTF-8. The call may be forwarded to another node, and protobuf can't encode invalid
// strings.
func (x *exchange) text(key string) string { return strings.ToValidUTF8(x.query.Get(key), "\uFFFD") }

// flag returns a parameter that must be true or false. It is false if it's missing.
func (x *exchange) flag(key string) (bool, error) {
	if !x.query.Has(key) {
		return false, nil
	}
	value, err := strconv.ParseBool(x.query.Get(key))
	if err != nil {
		return false, invalid("%s = %.40q: want true or false", key, x.query.Get(key))
	}
	return value, nil
}
