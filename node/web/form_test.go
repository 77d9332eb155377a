package web

import (
	"strings"
	"testing"
)

func TestReadWithForm(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/messages/a/b hello", "201")

	for form, want := range map[string]string{
		"filter=a%2Fb&until=tip":                       `200..."hello"..."event":"end"`,
		"filter=a/b&from=latest&until=tip":             `200..."hello"..."event":"end"`,
		"filter=a/b&backward=true":                     `200..."hello"..."event":"end"`,
		"filter=a/b&diff=0":                            `200..."hello"..."event":"end"`,
		"":                                             "400...missing filter",
		"filter=a&erase=true":                          "400...unknown parameter",
		"filter=sms/+49":                               "400...%2B",
		strings.Repeat("&filter=a", 10_001):            "400...10,000 filters",
		strings.Repeat("&filter=a", 20_000):            "400...10,000 filters",
		"position=" + strings.Repeat("x", maxURLBytes): "400...64 KiB",
	} {
		s.want("POST /v1/read "+form, want)
	}
	s.want("POST /v1/read?filter=a until=tip", "400...unknown parameter")
	s.want("POST /v1/read "+strings.Repeat("x", maxFormBytes+1), "413...4 MiB")
}
