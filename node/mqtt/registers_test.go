package mqtt

import (
	"testing"

	"chorale/node/replica/registers/registerstest"
)

func TestGoldenRegisters(t *testing.T) {
	registerstest.Golden[session](t, "session")
	registerstest.Golden[share](t, "share")
}
