package topic

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// TestCostlyFilters checks the limits that keep a set of filters from taking seconds or hundreds of megabytes to parse.
func TestCostlyFilters(t *testing.T) {
	var same, deep, different []string
	for i := range MaxFilters {
		same = append(same, fmt.Sprint("a/*/*/", i))
		deep = append(deep, fmt.Sprint(i, strings.Repeat("/a", maxSetLevels/MaxFilters)))
	}
	for i := range maxStarPatterns + 1 {
		different = append(different,
			strings.NewReplacer("0", "a/", "1", "*/").Replace(fmt.Sprintf("%08b", i+1))+fmt.Sprint(i))
	}
	for _, c := range []struct {
		list []string
		want error
	}{{same, nil}, {deep, ErrFilter}, {different[1:], nil}, {different, ErrFilter}} {
		if _, err := ParseFilters(c.list...); !errors.Is(err, c.want) {
			t.Errorf("%d filters: got %v, want %v", len(c.list), err, c.want)
		}
	}
}

// TestOneTopic compares the shortcut for a single name with the general way, which a repeated name takes.
func TestOneTopic(t *testing.T) {
	for _, name := range []string{"a", "a/b", "shop/orders/17", "a/b/c/d", Audit, Deletions} {
		short, err := ParseFilters(name)
		general, _ := ParseFilters(name, name)
		if err != nil || !reflect.DeepEqual(short, general) {
			t.Errorf("%s: got %+v and %v, want %+v", name, short, err, general)
		}
	}
}
