// Package plot draws the charts of the benchmarks as SVG. All sizes are in pixels.
package plot

import (
	"bytes"
	"fmt"
	"html"
	"math"
)

// The picture has its own background, so it is readable on any page. It turns dark if the reader prefers that.
const style = `<style>
svg { font: 12px Helvetica, Arial, sans-serif }
text { fill: #5b6773 } .title { fill: #1f2933; font-size: 14px; font-weight: bold }
.card { fill: #fff } .grid { stroke: #dde2e7 } polyline { fill: none }
@media (prefers-color-scheme: dark) {
text { fill: #9aa5b1 } .title { fill: #e4e7eb } .card { fill: #161b22 } .grid { stroke: #30363d }
}
</style>`

// These colors are readable on both backgrounds.
const (
	Blue = "#2f7de1"
	Grey = "#8893a0"
)

// The attributes of a text.
const (
	Title  = ` class="title"`
	Middle = ` text-anchor="middle"`
	End    = ` text-anchor="end"`
)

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

// Point is a value of a curve. An open one is drawn as a ring.
type Point struct {
	X, Y float64
	Open bool
}

// Curve is a line through points.
type Curve struct {
	Name, Color  string
	Dashed, Dots bool
	Points       []Point
}

// draw draws a curve whose points are in pixels.
func (p *Picture) draw(c Curve) {
	width := 1
	dashes := "none"
	path := ""
	if c.Dashed {
		dashes = "4 4"
	}

	for _, at := range c.Points {
		path += fmt.Sprintf("%.1f,%.1f ", at.X, at.Y)
		if at.Open {
			p.printf(`<circle cx="%.1f" cy="%.1f" r="5" fill="none" stroke="%s"/>`, at.X, at.Y, c.Color)
		} else if c.Dots {
			width = 2
			p.printf(`<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, at.X, at.Y, c.Color)
		}
	}

	p.printf(`<polyline points="%s" stroke="%s" stroke-width="%d" stroke-dasharray="%s"><title>%s</title></polyline>`,
		path, c.Color, width, dashes, html.EscapeString(c.Name))
}

// Legend names curves, in one row.
func (p *Picture) Legend(x, y float64, curves ...Curve) {
	for _, c := range curves {
		c.Points = []Point{{X: x, Y: y - 4}, {X: x + 22, Y: y - 4}}
		p.draw(c)
		p.Text(x+30, y, "", c.Name)
		x += 52 + 6.5*float64(len(c.Name))
	}
}

// Axis is a scale. Each tick gets a grid line, and a label unless Label is nil.
type Axis struct {
	Min, Max float64
	Log      bool
	Ticks    []float64
	Label    func(float64) string
}

// At returns the position of a value, from 0 to 1.
func (a Axis) At(v float64) float64 {
	v = min(max(v, a.Min), a.Max)
	if a.Log {
		return math.Log(v/a.Min) / math.Log(a.Max/a.Min)
	}
	return (v - a.Min) / (a.Max - a.Min)
}

// Chart is a rectangle with two axes.
type Chart struct {
	Left, Top, Width, Height float64
	X, Y                     Axis
}

// Chart draws a chart with its curves. The labels are to its left and below it.
func (p *Picture) Chart(c Chart, curves ...Curve) {
	x := func(v float64) float64 { return c.Left + c.Width*c.X.At(v) }
	y := func(v float64) float64 { return c.Top + c.Height*(1-c.Y.At(v)) }

	for _, v := range c.X.Ticks {
		p.printf(`<path class="grid" d="M%.1f %.1fv%.1f"/>`, x(v), c.Top, c.Height)
		if c.X.Label != nil {
			p.Text(x(v), c.Top+c.Height+16, Middle, c.X.Label(v))
		}
	}

	for _, v := range c.Y.Ticks {
		p.printf(`<path class="grid" d="M%.1f %.1fh%.1f"/>`, c.Left, y(v), c.Width)
		if c.Y.Label != nil {
			p.Text(c.Left-6, y(v)+4, End, c.Y.Label(v))
		}
	}

	for _, curve := range curves {
		var pixels []Point
		for _, at := range curve.Points {
			pixels = append(pixels, Point{x(at.X), y(at.Y), at.Open})
		}
		curve.Points = pixels
		p.draw(curve)
	}
}
