package cli

import "testing"

func TestAddresses(t *testing.T) {
	list := []string{"default:1"}
	a := &Addresses{List: &list}
	for _, in := range []string{"a:1, b:2", "c:3"} {
		if err := a.Set(in); err != nil {
			t.Fatal(err)
		}
	}
	if got := a.String(); got != "a:1,b:2,c:3" {
		t.Errorf("got %s", got)
	}
	if err := a.Set("a:1,,b:2"); err == nil {
		t.Error("an empty address was taken")
	}
}
