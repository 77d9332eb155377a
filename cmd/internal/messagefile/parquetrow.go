package messagefile

import (
	"strings"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/deprecated"
	"github.com/parquet-go/parquet-go/format"
)

// Parquet stores only the leaves of nested values, each with two levels. The definition level says how many of the
// optional or repeated columns above the leaf are present. The repetition level says which list has a new element.
// This file assembles the values again, as in the Dremel paper. A value is nil, a cell, []any, fields or pairs.

// cell is a leaf that isn't null.
type cell struct {
	parquet.Value
	column *column
}

// fields is a row or a struct.
type fields struct {
	names  []string
	values []any
}

// pairs is a map. Each element has the fields key and value.
type pairs []any

// column is a node of a file's schema.
type column struct {
	*parquet.Column
	element    *format.SchemaElement
	children   []*column
	names      []string // of the children
	first, end int      // the indexes of the leaves below it
}

// newColumn takes the elements of a schema in their depth-first order, and returns those after the column.
func newColumn(from *parquet.Column, elements []format.SchemaElement) (*column, []format.SchemaElement) {
	c := &column{Column: from, element: &elements[0]}
	elements = elements[1:]
	if c.Leaf() {
		c.first, c.end = c.Index(), c.Index()+1
		return c, elements
	}

	for _, next := range from.Columns() {
		var child *column
		child, elements = newColumn(next, elements)
		c.children, c.names = append(c.children, child), append(c.names, child.Name())
	}
	c.first, c.end = c.children[0].first, c.children[len(c.children)-1].end
	return c, elements
}

// path returns the name of a column for an error.
func (c *column) path() string { return strings.Join(c.Path(), ".") }

// is reports whether a column has a logical type, or the converted type that older writers use instead.
func is[Logical format.LogicalTypeValue](c *column, old deprecated.ConvertedType) bool {
	_, ok := c.element.LogicalType.Value.(Logical)
	return ok || (c.element.ConvertedType.Valid && c.element.ConvertedType.V == old)
}

// leaves has the values of a row that aren't assembled yet, by the index of their column.
type leaves [][]parquet.Value

// of returns the leaves of a row, in the memory of l.
func (l leaves) of(row parquet.Row) leaves {
	l = l[:0]
	for _, values := range row.Range {
		l = append(l, values)
	}
	return l
}

// value takes the next value of a column, which is a list if the column is repeated.
func (l leaves) value(c *column) any {
	if l[c.first][0].DefinitionLevel() < c.MaxDefinitionLevel() {
		for i := c.first; i < c.end; i++ {
			l[i] = l[i][1:]
		}
		if c.Repeated() {
			return []any{}
		}
		return nil
	}
	if !c.Repeated() {
		return l.present(c)
	}

	elements := []any{l.present(c)}
	for len(l[c.first]) > 0 && l[c.first][0].RepetitionLevel() == c.MaxRepetitionLevel() {
		elements = append(elements, l.present(c))
	}
	return elements
}

// present takes one value of a column that isn't null.
func (l leaves) present(c *column) any {
	switch {
	case c.Leaf():
		next := l[c.first][0]
		l[c.first] = l[c.first][1:]
		return cell{next, c}
	case is[*format.MapType](c, deprecated.Map):
		return pairs(l.value(c.children[0]).([]any))
	case !is[*format.ListType](c, deprecated.List):
		return l.fields(c)
	}

	// A standard list wraps each element in a group with one field. Older writers leave that group out.
	repeated := c.children[0]
	elements := l.value(repeated).([]any)
	if len(repeated.children) == 1 && repeated.Name() != "array" && repeated.Name() != c.Name()+"_tuple" {
		for i, wrapper := range elements {
			elements[i] = wrapper.(fields).values[0]
		}
	}
	return elements
}

func (l leaves) fields(c *column) fields {
	f := fields{c.names, make([]any, len(c.children))}
	for i, child := range c.children {
		f.values[i] = l.value(child)
	}
	return f
}
