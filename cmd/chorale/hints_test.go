package main

import "testing"

func TestMeant(t *testing.T) {
	for filter, want := range map[string]string{
		"app.orders.created": "app/orders/created",
		"app/orders":         "",
		"app/**":             "",
		"app":                "",
		"app/v1.2":           "",
		".hidden":            "",
		"a..b":               "",
	} {
		if got := meant(filter); got != want {
			t.Errorf("%s: %q, want %q", filter, got, want)
		}
	}
}
