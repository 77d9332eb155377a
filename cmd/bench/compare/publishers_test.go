package main

import (
	"fmt"
	"testing"
)

func TestEventCheck(t *testing.T) {
	for name, c := range map[string]struct {
		stored []event
		right  bool
	}{
		"all acknowledged messages": {[]event{{0, 0}, {1, 0}, {0, 1}}, true},
		"the last one is lost":      {[]event{{0, 0}, {1, 0}}, false},
		"the first one is lost":     {[]event{{1, 0}, {0, 1}}, false},
		"a duplicate":               {[]event{{0, 0}, {1, 0}, {0, 1}, {0, 1}}, false},
		"one too many":              {[]event{{0, 0}, {1, 0}, {0, 1}, {1, 1}}, false},
		"a wrong order":             {[]event{{0, 1}, {1, 0}, {0, 0}}, false},
	} {
		check := eventCheck{acknowledged: []int{2, 1}, stored: make([]int, 2)}
		var done bool
		var err error
		for _, e := range c.stored {
			if err == nil {
				_, err = check.add(fmt.Appendf(nil, `{"service":%d,"number":%d}`, e.Service, e.Number))
			}
		}
		if err == nil {
			done, err = check.add([]byte(endOfEvents))
		}

		if accepted := done && err == nil; accepted != c.right {
			t.Errorf("%s: got done = %t and the error %v", name, done, err)
		}
	}
}
