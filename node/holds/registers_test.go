package holds

import (
	"testing"

	"chorale/node/registers/registerstest"
)

func TestGoldenRegisters(t *testing.T) {
	registerstest.Golden[Hold](t, "hold")
}
