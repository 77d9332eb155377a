package groups

import (
	"testing"

	"chorale/node/replica/registers/registerstest"
)

func TestGoldenRegisters(t *testing.T) {
	registerstest.Golden[Group](t, "group")
	registerstest.Golden[storedSlot](t, "slot")
	registerstest.Golden[memberIndex](t, "member")
	registerstest.Golden[Letters](t, "letters")
	registerstest.Golden[deadRoot](t, "letterroot")
}
