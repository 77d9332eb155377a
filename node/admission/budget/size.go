package budget

import (
	"reflect"
	"unsafe"

	"chorale/api"
)

// Size returns the memory that a request or a response refers to, such as a protobuf message or a map for JSON. A
// message with many small parts can take thirty times its encoded size. Size leaves out unexported fields, and counts
// shared parts each time. The value must have no cycles.
//
// Handlers charge the result to their call. With the encoded size, a client could hold far more than the budget sees.
func Size(v any) int64 { return int64(beyond(reflect.ValueOf(v))) }

var deliveryType = reflect.TypeFor[*api.Delivery]()

// beyond returns the bytes that a value refers to, without those of the value itself.
func beyond(v reflect.Value) (n int) {
	switch v.Kind() {
	case reflect.String:
		return v.Len()
	case reflect.Pointer, reflect.Interface:
		if v.IsNil() {
			return 0
		}
		if v.Type() == deliveryType {
			return deliveryBytes(v.Interface().(*api.Delivery))
		}
		return int(v.Elem().Type().Size()) + beyond(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); f.CanInterface() {
				n += beyond(f)
			}
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 { // it may be a part of a larger buffer
			return v.Len()
		}
		n = v.Cap() * int(v.Type().Elem().Size())
		for i := range v.Len() {
			n += beyond(v.Index(i))
		}
	case reflect.Map:
		const leastSlots = 8
		if v.Len() > 0 {
			n = max(v.Len()*3/2, leastSlots) * int(v.Type().Key().Size()+v.Type().Elem().Size())
		}
		for entry := v.MapRange(); entry.Next(); {
			n += beyond(entry.Key()) + beyond(entry.Value())
		}
	}
	return n
}

// deliveryBytes is a shortcut for beyond. Reflection would slow down each read.
func deliveryBytes(d *api.Delivery) int {
	n := int(unsafe.Sizeof(*d)) + len(d.Topic) + len(d.Payload) + len(d.Text) + len(d.Position)
	if d.Time != nil {
		n += int(unsafe.Sizeof(*d.Time))
	}
	for _, h := range d.Headers {
		n += int(unsafe.Sizeof(*h)) + len(h.Key) + len(h.BinaryKey) + len(h.Value) + len(h.Text)
	}
	return n + cap(d.Headers)*int(unsafe.Sizeof(d))
}
