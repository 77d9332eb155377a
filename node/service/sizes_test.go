package service

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
)

// sizeField matches the sizes in an api.Object, except for the length of the topics' names.
var sizeField = regexp.MustCompile(`[ \[]((?:[a-z]+_)?bytes):(\d+)`)

func TestSizesAreRounded(t *testing.T) {
	r := newRig(t, true)
	ctx := t.Context()
	for range 100 {
		r.Publish(strings.Repeat("x", 4000), "secret/a")
	}
	r.Until("a file is written", func() bool { return len(r.Catalog().Files()) > 0 })

	exactSizes := func(s *Caller) (exact []string) {
		answers := fmt.Sprint(
			api.Object(must.Get(GetStatus.Do(ctx, s, &api.GetStatusRequest{}))),
			api.Object(must.Get(GetOverview.Do(ctx, s, &api.GetOverviewRequest{}))),
			api.Object(must.Get(GetRetention.Do(ctx, s, &api.GetRetentionRequest{}))))
		for _, field := range sizeField.FindAllStringSubmatch(answers, -1) {
			if must.Get(strconv.Atoi(field[2]))%sizeStep != 0 {
				exact = append(exact, field[1])
			}
		}

		for _, family := range must.Get(must.Get(GetMetrics.Do(ctx, s, &struct{}{})).Gather()) {
			m := family.Metric[0]
			size := m.GetGauge().GetValue() + m.GetCounter().GetValue()
			if strings.Contains(family.GetName(), "bytes") && math.Mod(size, sizeStep) != 0 {
				exact = append(exact, family.GetName())
			}
		}
		return exact
	}

	for name, rights := range map[string]*api.Rights{"none": {}, "tenant": adminOf("a/**")} {
		if exact := exactSizes(r.token(r.root, name, rights)); exact != nil {
			t.Errorf("%s sees exact sizes: %v", name, exact)
		}
	}
	for name, rights := range map[string]*api.Rights{"operator": {Operate: true}, "reader": {Subscribe: []string{"**"}}} {
		exact := strings.Join(exactSizes(r.token(r.root, name, rights)), " ")
		if !strings.Contains(exact, "all_bytes") || !strings.Contains(exact, "chorale_data_bytes") {
			t.Errorf("%s sees only these exact sizes: %v", name, exact)
		}
	}
}
