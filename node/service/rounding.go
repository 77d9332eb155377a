package service

import (
	"math"
	"slices"

	"chorale/internal/access"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file keeps sizes from revealing payloads. Topics of different teams can share a compressed block, which is a
// byte shorter if one team has guessed a character of the other's payload. That byte also shows in the size of the
// file, and in each total that includes the file. See docs/decisions/access.md.

// sizeStep is the precision of the totals that a team sees, in bytes.
const sizeStep = 1 << 20

// seesSizes reports whether a token may see exact sizes, because it can read all payloads anyway.
func seesSizes(t *access.Token) bool { return t.CheckSubscribe("**") == nil }

// roundSize rounds up, so that only 0 appears as 0.
func roundSize[T uint64 | float64](bytes T) T {
	return T(math.Ceil(float64(bytes)/sizeStep) * sizeStep)
}

// roundFigure rounds a figure that is computed from sizes.
func roundFigure(v float64) float64 { return math.Round(v*100) / 100 }

// roundedFields lists, by message, the sizes and the figures that are computed from them. A test fails if a
// report gets a size that is neither here nor known to be harmless.
var roundedFields = map[protoreflect.Name][]protoreflect.Name{
	"DiskStatus":           {"free_bytes", "total_bytes", "reserve_bytes"},
	"ErasureBatch":         {"rewritten_bytes"},
	"FetchStatus":          {"missing_bytes", "partial_bytes", "all_bytes", "received_bytes", "dropped_bytes"},
	"FileCheck":            {"bytes"},
	"FilesSize":            {"bytes", "local_bytes", "object_bytes"},
	"GetRetentionResponse": {"bytes"},
	"HistoryStatus":        {"bytes"},
	"Member":               {"missing_bytes"},
	"ObjectStoreStatus": {
		"bytes", "retired_bytes", "borrowed_bytes", "cold_bytes", "cache_bytes", "needed_bytes", "fetched_bytes",
	},
	"ReaderCost":   {"index_bytes", "block_bytes"},
	"Sample":       {"write_amplification"},
	"ScrubStatus":  {"bytes"},
	"Store":        {"bytes"},
	"StoredObject": {"bytes"},
	"TeamUsage": {
		"state_bytes", "topic_bytes", "retained_bytes", "register_bytes", "token_bytes", "producer_bytes", "audit_bytes",
		"memory_bytes",
	},
	"TipStatus": {"bytes", "capacity_bytes"},
}

// reportsWithSizes lists the responses that have such fields.
var reportsWithSizes = []protoreflect.Name{
	"GetStatusResponse", "Overview", "ListMembersResponse", "GetRetentionResponse", "Layout", "VerifyFilesResponse",
	"CheckObjectsResponse", "ListErasuresResponse",
}

// roundTotals returns the response of a unary call as the token may see it. It doesn't change its argument.
func roundTotals(t *access.Token, response any) any {
	m, ok := response.(proto.Message)
	if !ok || !slices.Contains(reportsWithSizes, proto.MessageName(m).Name()) || seesSizes(t) {
		return response
	}
	m = proto.Clone(m)
	roundFields(m.ProtoReflect())
	return m
}

// roundFields rounds the roundedFields of a message and of all messages in it.
func roundFields(m protoreflect.Message) {
	for f, v := range m.Range {
		switch {
		case f.IsList():
			for i := 0; f.Message() != nil && i < v.List().Len(); i++ {
				roundFields(v.List().Get(i).Message())
			}
		case f.Message() != nil && !f.IsMap():
			roundFields(v.Message())
		case !slices.Contains(roundedFields[m.Descriptor().Name()], f.Name()):
		case f.Kind() == protoreflect.DoubleKind:
			m.Set(f, protoreflect.ValueOfFloat64(roundFigure(v.Float())))
		default:
			m.Set(f, protoreflect.ValueOfUint64(roundSize(v.Uint())))
		}
	}
}
