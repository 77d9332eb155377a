package service

import (
	"testing"

	"chorale/node/replica/registers/registerstest"
)

func TestGoldenRegisters(t *testing.T) {
	registerstest.Golden[signInRecord](t, "sign-in")
}
