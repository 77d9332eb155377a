package service

import (
	"math"
	"strings"

	"chorale/api"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file rounds the sizes that describe the data of all tenants. Their messages are compressed together, so the data
// grows by a few bytes less if a tenant publishes a correct guess of another one's payload (a compression side
// channel). The step is far more than that difference, and still fine enough for dashboards and alerts.

const sizeStep = 1 << 20

// seesExactSizes reports whether the caller operates the cluster, or may read all messages anyway.
func (s *Caller) seesExactSizes() bool {
	return s.token.Operates() || s.token.CheckSubscribe("**") == nil
}

// roundSize rounds up, so that only nothing is shown as 0.
func roundSize(bytes float64) float64 { return math.Ceil(bytes/sizeStep) * sizeStep }

// visibleSize returns a size as the caller may see it.
func (s *Caller) visibleSize(bytes uint64) uint64 {
	if s.seesExactSizes() {
		return bytes
	}
	return uint64(roundSize(float64(bytes)))
}

// hideSizes changes the sizes in a status to what the caller may see. The status can be nil.
func (s *Caller) hideSizes(status *api.GetStatusResponse) {
	for _, part := range []proto.Message{
		status.GetTip(), status.GetHistory(), status.GetScrub(), status.GetFetch(), status.GetDisk(),
		status.GetObjectStore(),
	} {
		m := part.ProtoReflect()
		m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
			if strings.HasSuffix(string(field.Name()), "bytes") {
				m.Set(field, protoreflect.ValueOfUint64(s.visibleSize(value.Uint())))
			}
			return true
		})
	}
}

// hideSizesIn returns metrics whose gauges and counters of bytes are as the caller may see them.
func (s *Caller) hideSizesIn(metrics prometheus.Gatherer) prometheus.Gatherer {
	if s.seesExactSizes() {
		return metrics
	}

	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := metrics.Gather()
		for _, family := range families {
			if !strings.HasSuffix(strings.TrimSuffix(family.GetName(), "_total"), "_bytes") {
				continue
			}
			for _, m := range family.Metric {
				if m.Gauge != nil {
					m.Gauge.Value = new(roundSize(m.Gauge.GetValue()))
				} else if m.Counter != nil {
					m.Counter.Value = new(roundSize(m.Counter.GetValue()))
				}
			}
		}
		return families, err
	})
}
