package messagefile

import (
	"fmt"
	"io"
	"strings"

	"chorale/internal/message"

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
	logical    format.LogicalTypeValue // of a leaf, or nil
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
		if t := c.Type().LogicalType(); t != nil { // the library derives it from the converted type if necessary
			c.logical = t.Value
		}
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

// leaves returns the columns with values below a column.
func (c *column) leaves() (all []*column) {
	if c.Leaf() {
		return []*column{c}
	}
	for _, child := range c.children {
		all = append(all, child.leaves()...)
	}
	return all
}

// path returns the name of a column for an error.
func (c *column) path() string { return strings.Join(c.Path(), ".") }

// is reports whether a column has a logical type, or the converted type that older writers use instead.
func is[Logical format.LogicalTypeValue](c *column, old deprecated.ConvertedType) bool {
	_, ok := c.element.LogicalType.Value.(Logical)
	return ok || (c.element.ConvertedType.Valid && c.element.ConvertedType.V == old)
}

// isMap reports whether a column is a map. Older writers have marked it like the group of its pairs.
func (c *column) isMap() bool {
	return is[*format.MapType](c, deprecated.Map) || (!c.Repeated() && is[*format.MapType](c, deprecated.MapKeyValue))
}

const (
	maxRowValues     = 1_000_000                   // lists, structs and nulls count, too
	maxRowValueBytes = 2 * message.MaxPayloadBytes // a message can have its payload as text and in binary
)

var errLargeRow = fmt.Errorf("the row has more than a million values, or a payload of more than %s: "+
	"split it, or leave out columns", message.Size(message.MaxPayloadBytes))

// leafReader has the values of one column that aren't assembled yet.
type leafReader struct {
	parquet.ColumnChunkValueReader
	buffer [64]parquet.Value
	unread []parquet.Value
	rows   int64 // that have begun
	err    error // why there are no more values
}

// more reports whether the column has another value.
func (l *leafReader) more() bool {
	return len(l.unread) > 0 || l.fill()
}

func (l *leafReader) fill() bool {
	n := 0
	if l.err == nil {
		n, l.err = l.ReadValues(l.buffer[:])
	}
	l.unread = l.buffer[:n]
	return n > 0
}

// take removes the next value, if there is one. Its bytes are valid until the next call of a method.
func (l *leafReader) take() (v parquet.Value) {
	if l.more() {
		v, l.unread = l.unread[0], l.unread[1:]
		if v.RepetitionLevel() == 0 {
			l.rows++
		}
	}
	return v
}

// rowReader assembles the rows of a row group. Unlike the library's, it can stop in the middle of a large row.
type rowReader struct {
	leaves        []leafReader
	rows          int64
	values, bytes int    // of the last row
	copies        []byte // of its values, because the library reuses pages
}

func newRowReader(group parquet.RowGroup) *rowReader {
	r := &rowReader{leaves: make([]leafReader, len(group.ColumnChunks()))}
	for i, chunk := range group.ColumnChunks() {
		r.leaves[i].ColumnChunkValueReader = parquet.NewColumnChunkValueReader(chunk)
	}
	return r
}

// close lets the library reuse its buffers.
func (r *rowReader) close() {
	for i := range r.leaves {
		r.leaves[i].Close()
	}
}

// tooLarge reports whether the last row is incomplete because of a limit.
func (r *rowReader) tooLarge() bool { return r.values > maxRowValues || r.bytes > maxRowValueBytes }

// next returns a row, which is valid until the next call. It first skips the rest of a row that was too large.
func (r *rowReader) next(root *column) (fields, error) {
	if r.tooLarge() {
		for i := range r.leaves {
			for l := &r.leaves[i]; l.more() && (l.rows < r.rows || l.unread[0].RepetitionLevel() > 0); {
				l.take()
			}
		}
	}

	r.rows++
	r.values, r.bytes, r.copies = 0, 0, r.copies[:0]
	row := r.fields(root)
	for i := range r.leaves {
		switch l := &r.leaves[i]; {
		case l.err != nil && l.err != io.EOF:
			return row, l.err
		case l.rows != r.rows && !r.tooLarge():
			return row, fmt.Errorf("the columns have different numbers of rows: %w", parquet.ErrCorrupted)
		}
	}
	return row, nil
}

// value takes the next value of a column, which is a list if the column is repeated.
func (r *rowReader) value(c *column) any {
	if c.Repeated() {
		return r.repeated(c, func() any { return r.present(c) })
	}
	if r.absent(c) {
		return nil
	}
	return r.present(c)
}

// absent takes a null or an empty list, if that is next. It also ends a row at a limit, or after an error.
func (r *rowReader) absent(c *column) bool {
	r.values++
	first := &r.leaves[c.first]
	if r.tooLarge() || !first.more() {
		return true
	}
	if first.unread[0].DefinitionLevel() >= c.MaxDefinitionLevel() {
		return false
	}

	for i := c.first; i < c.end; i++ {
		r.leaves[i].take()
	}
	return true
}

// repeated takes the elements of a repeated column with a function.
func (r *rowReader) repeated(c *column, element func() any) []any {
	if r.absent(c) {
		return []any{}
	}

	elements := []any{element()}
	first := &r.leaves[c.first]
	for !r.tooLarge() && first.more() && first.unread[0].RepetitionLevel() == c.MaxRepetitionLevel() {
		elements = append(elements, element())
	}
	return elements
}

// present takes one value of a column that isn't null.
func (r *rowReader) present(c *column) any {
	switch {
	case c.Leaf():
		return r.cell(c)
	case c.isMap():
		return r.pairs(c.children[0])
	case !is[*format.ListType](c, deprecated.List):
		return r.fields(c)
	}

	// A standard list wraps each element in a group with one field. Older writers leave that group out.
	wrapper := c.children[0]
	if len(wrapper.children) != 1 || wrapper.Name() == "array" || wrapper.Name() == c.Name()+"_tuple" {
		return r.value(wrapper)
	}
	return r.repeated(wrapper, func() any { return r.value(wrapper.children[0]) })
}

func (r *rowReader) cell(c *column) any {
	if c.Repeated() {
		r.values++
	}
	v := r.leaves[c.first].take()
	if v.Kind() != parquet.ByteArray && v.Kind() != parquet.FixedLenByteArray {
		return cell{v, c}
	}

	r.bytes += len(v.ByteArray())
	if r.tooLarge() {
		return nil
	}
	start := len(r.copies)
	r.copies = append(r.copies, v.ByteArray()...)
	if v.Kind() == parquet.ByteArray {
		return cell{parquet.ByteArrayValue(r.copies[start:]), c}
	}
	return cell{parquet.FixedLenByteArrayValue(r.copies[start:]), c}
}

var pairNames = []string{"key", "value"}

// pairs takes a map. Its two fields can have any names, and it can lack the second.
func (r *rowReader) pairs(c *column) pairs {
	return r.repeated(c, func() any { return fields{pairNames[:len(c.children)], r.fields(c).values} })
}

func (r *rowReader) fields(c *column) fields {
	f := fields{c.names, make([]any, len(c.children))}
	for i, child := range c.children {
		f.values[i] = r.value(child)
	}
	return f
}
