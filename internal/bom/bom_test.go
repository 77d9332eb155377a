package bom

import "testing"

func TestStrip(t *testing.T) {
	if got, err := Strip(mark + "a\n" + mark + "b" + mark); got != "a\nb"+mark || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	for _, text := range []string{"\xff\xfea\x00", "\xfe\xff\x00a"} {
		if _, err := Strip(text); err != ErrUTF16 {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
