package access

import "testing"

// TestPublisher pins the texts, which programs compare with stored messages.
func TestPublisher(t *testing.T) {
	person, err := join("a:b", []*Token{{ID: 3, Name: "staff", Group: "staff"}})
	if err != nil {
		t.Fatal(err)
	}
	for want, token := range map[string]*Token{
		"root":              Root,
		"token:7:root":      {ID: 7, Name: "root"},
		"fleet:9:sensor-12": (&Token{ID: 9, Name: "sensor-*"}).forName("sensor-12"),
		"oidc:a:b":          person,
	} {
		if got := token.Publisher(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
