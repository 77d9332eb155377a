package topic

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
)

func TestForeignWildcards(t *testing.T) {
	for text, want := range map[string]string{
		"#": "**", "a/#": "a/**", "a/>": "a/**", "a/+/c": "a/*/c", "+/v1.2/#": "*/v1.2/**", "a/+/**": "a/*/**",
		"a.b.>": "a/b/**", "a.*.>": "a/*/**", "a.#": "a/**",
	} {
		for _, err := range []error{Validate(text), CheckFilters(text)} {
			if !strings.HasSuffix(fmt.Sprint(err), strconv.Quote(want)) {
				t.Errorf("%s: got %v, want the advice %q", text, err, want)
			}
		}
	}

	for _, name := range []string{"sms/+49", "c#/c++", "#general", "a->b", "<a>", "a.", "##"} {
		if err := errors.Join(Validate(name), CheckFilters(name)); err != nil {
			t.Error(err)
		}
	}
}
