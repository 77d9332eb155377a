// Package plot draws the bar charts of the benchmarks as SVG. All sizes are in pixels.
package plot

import (
	"bytes"
	"fmt"
	"html"
)

// The picture has its own background, so it is readable on any page. It turns dark if the reader prefers that.
const style = `<style>
svg { font: 12px Helvetica, Arial, sans-serif }
text { fill: #5b6773 } .title { fill: #1f2933; font-size: 14px; font-weight: bold }
.card { fill: #fff }
@media (prefers-color-scheme: dark) {
text { fill: #9aa5b1 } .title { fill: #e4e7eb } .card { fill: #161b22 }
}
</style>`

// These colors are readable on both backgrounds.
const (
	Blue = "#2f7de1"
	Grey = "#8893a0"
)

// Title is the attribute of a large, bold text.
const Title = ` class="title"`

// Picture is an image that is being drawn.
type Picture struct{ svg bytes.Buffer }

// New returns an empty picture. Only screen readers and tooltips show its title.
func New(title string, width, height int) *Picture {
	p := &Picture{}
	p.printf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" height="%[2]d">`, width, height)
	p.printf(`<title>%s</title>%s<rect class="card" width="100%%" height="100%%" rx="8"/>`,
		html.EscapeString(title), style)
	return p
}

func (p *Picture) printf(format string, args ...any) { fmt.Fprintf(&p.svg, format+"\n", args...) }

// SVG returns the content of a file.
func (p *Picture) SVG() []byte { return []byte(p.svg.String() + "</svg>\n") }

// Text writes one line. Each of its attributes begins with a space.
func (p *Picture) Text(x, y float64, attributes, s string) {
	p.printf(`<text x="%.1f" y="%.1f"%s>%s</text>`, x, y, attributes, html.EscapeString(s))
}

// Bar fills a rectangle that is at least one pixel wide.
func (p *Picture) Bar(x, y, width, height float64, color string) {
	p.printf(`<rect x="%.1f" y="%.1f" width="%.1f" height="%.1f" fill="%s"/>`, x, y, max(width, 1), height, color)
}
