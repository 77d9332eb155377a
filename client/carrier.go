package client

// Carrier lets OpenTelemetry write and read the trace context in the headers of a message. It implements
// propagation.TextMapCarrier:
//
//	otel.GetTextMapPropagator().Inject(ctx, client.Carrier{Headers: &m.Headers})        // before you publish m
//	ctx = otel.GetTextMapPropagator().Extract(ctx, client.Carrier{Headers: &d.Headers}) // after you receive d
//
// Experimental.
type Carrier struct{ Headers *[]Header }

// Get returns the value of the first header with this key, or "".
func (c Carrier) Get(key string) string {
	for _, h := range *c.Headers {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

// Set removes all headers that have this key, and adds one with the given value. It makes a new slice, so it doesn't
// affect other messages that share the old slice.
func (c Carrier) Set(key, value string) {
	headers := make([]Header, 0, len(*c.Headers)+1)
	for _, h := range *c.Headers {
		if h.Key != key {
			headers = append(headers, h)
		}
	}
	*c.Headers = append(headers, Header{Key: key, Value: []byte(value)})
}

// Keys returns the keys of all headers.
func (c Carrier) Keys() (keys []string) {
	for _, h := range *c.Headers {
		keys = append(keys, h.Key)
	}
	return keys
}
