package plot

import (
	"encoding/xml"
	"testing"
)

func TestTextsAreEscaped(t *testing.T) {
	p := New("a < b", 200, 200)
	p.Text(10, 20, Title, "R&D")

	var got struct {
		Title string `xml:"title"`
		Text  string `xml:"text"`
	}
	if err := xml.Unmarshal(p.SVG(), &got); err != nil || got.Title != "a < b" || got.Text != "R&D" {
		t.Errorf("got %+v and the error %v from this picture:\n%s", got, err, p.SVG())
	}
}
