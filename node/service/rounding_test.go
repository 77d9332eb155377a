package service

import (
	"regexp"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func TestAllSizesAreRounded(t *testing.T) {
	harmless := []protoreflect.FullName{
		// limits that an administrator has set
		"chorale.v1.ClusterSettings.segment_size", "chorale.v1.RetentionPolicy.max_bytes",
		"chorale.v1.TeamUsage.state_limit_bytes",
		// sizes before compression
		"chorale.v1.ReaderCost.decoded_bytes", "chorale.v1.ReaderCost.wanted_bytes", "chorale.v1.ReaderCost.waste_bytes",
	}
	suspect := regexp.MustCompile(`bytes|size|amplification`)
	found := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			switch f := m.Fields().Get(i); {
			case f.Message() != nil:
				visit(f.Message())
			case slices.Contains(roundedFields[m.Name()], f.Name()):
				found[f.FullName()] = f.Kind() == protoreflect.Uint64Kind || f.Kind() == protoreflect.DoubleKind
			case suspect.MatchString(string(f.Name())) && !slices.Contains(harmless, f.FullName()):
				t.Errorf("%s looks like a size: add it to roundedFields, or to the harmless ones", f.FullName())
			}
		}
	}
	const root protoreflect.FullName = "chorale.v1"
	for _, name := range append(reportsWithSizes, "TeamUsage") { // teamUsage decides for each team
		visit(must(protoregistry.GlobalTypes.FindMessageByName(root.Append(name))).Descriptor())
	}
	for message, fields := range roundedFields {
		for _, field := range fields {
			if !found[root.Append(message).Append(field)] {
				t.Errorf("no report has the number %s.%s", message, field)
			}
		}
	}
}
