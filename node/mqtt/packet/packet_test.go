package packet

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
)

const roomy = 1 << 20

// wire turns a description into bytes. Words in single quotes are text, and the others are hexadecimal.
func wire(description string) (out []byte) {
	for word := range strings.FieldsSeq(description) {
		if text, ok := strings.CutPrefix(word, "'"); ok {
			out = append(out, strings.TrimSuffix(text, "'")...)
			continue
		}
		b, err := hex.DecodeString(word)
		if err != nil {
			panic(err)
		}
		out = append(out, b...)
	}
	return out
}

func decode(b []byte, v Version) (Packet, error) { return Read(bytes.NewReader(b), v, roomy) }

func reasonOf(err error) Reason {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Reason
	}
	return Success
}

// samples has each packet and each property at least once. The bytes were written by hand from the specifications.
var samples = []struct {
	version Version
	bytes   string
	packet  Packet
}{
	{V311, "10 0d 0004 'MQTT' 04 02 003c 0001 'c'", &Connect{
		Version: V311, CleanStart: true, KeepAlive: 60, ClientID: "c",
	}},
	{V31, "10 0f 0006 'MQIsdp' 03 02 0000 0001 'c'", &Connect{Version: V31, CleanStart: true, ClientID: "c"}},
	{V311, "10 0d 0004 'MQTT' 84 00 0000 0001 'c'", &Connect{Version: V311, Bridge: true, ClientID: "c"}},
	{V311, "10 18 0004 'MQTT' 04 f4 0000 0000 0001 'w' 0001 'x' 0001 'u' 0001 'p'", &Connect{
		Version: V311, Will: &Will{Topic: "w", Payload: []byte("x"), QoS: 2, Retain: true},
		Username: Some("u"), Password: []byte("p"),
	}},
	{V5, `10 36 0004 'MQTT' 05 44 0001 1c 11 0000000a 15 0001 'm' 16 0001 'd' 17 00 19 01 21 0002 22 0003 27 00000400
		0000 05 18 00000007 0001 'w' 0000 0000`, &Connect{
		Version: V5, KeepAlive: 1, Password: []byte{},
		Will: &Will{Topic: "w", Payload: []byte{}, Properties: Properties{WillDelay: 7}},
		Properties: Properties{
			SessionExpiry: Some[uint32](10), AuthMethod: "m", AuthData: []byte("d"), RequestProblemInfo: Some(false),
			RequestResponseInfo: Some(true), ReceiveMaximum: 2, TopicAliasMaximum: 3, MaximumPacketSize: 1024,
		},
	}},
	{V311, "20 02 01 00", &Connack{SessionPresent: true}},
	{V311, "20 02 00 04", &Connack{Reason: BadCredentials}},
	{V5, "20 1c 00 00 19 12 0001 'i' 13 0000 1a 0001 'r' 1c 0001 's' 24 01 25 00 28 01 29 00 2a 01", &Connack{
		Properties: Properties{
			AssignedClientID: "i", ServerKeepAlive: Some[uint16](0), ResponseInfo: "r", ServerReference: "s",
			MaximumQoS: Some[byte](1), RetainAvailable: Some(false), WildcardsAvailable: Some(true),
			SubscriptionIDsAvailable: Some(false), SharedAvailable: Some(true),
		},
	}},
	{V311, "30 07 0003 'a/b' 'hi'", &Publish{Topic: "a/b", Payload: []byte("hi")}},
	{V311, "3d 05 0001 'a' 0102", &Publish{Dup: true, QoS: 2, Retain: true, Topic: "a", ID: 258, Payload: []byte{}}},
	{V5, `32 2e 0000 0001 28 01 01 02 00000000 03 0001 't' 08 0001 'r' 09 0000 0b 01 0b 8001 23 0005
		26 0001 'k' 0001 '2' 26 0001 'k' 0001 '1' 'x'`, &Publish{QoS: 1, ID: 1, Payload: []byte("x"), Properties: Properties{
		PayloadFormat: Some[byte](1), MessageExpiry: Some[uint32](0), ContentType: "t", ResponseTopic: "r",
		CorrelationData: []byte{}, SubscriptionIDs: []uint32{1, 128}, TopicAlias: 5,
		User: []UserProperty{{"k", "2"}, {"k", "1"}},
	}}},
	{V311, "40 02 0001", &Ack{Kind: TypePuback, ID: 1}},
	{V5, "50 02 0001", &Ack{Kind: TypePubrec, ID: 1}},
	{V5, "62 03 0001 92", &Ack{Kind: TypePubrel, ID: 1, Reason: PacketIDNotFound}},
	{V5, "70 08 0001 00 04 1f 0001 'y'", &Ack{Kind: TypePubcomp, ID: 1, Properties: Properties{ReasonString: "y"}}},
	{V311, "82 0a 0001 0001 '#' 02 0001 '+' 00", &Subscribe{
		ID: 1, Subscriptions: []Subscription{{Filter: "#", QoS: 2}, {Filter: "+"}},
	}},
	{V5, "82 0c 0001 05 0b ffffff7f 0001 'a' 2d", &Subscribe{
		ID: 1, Properties: Properties{SubscriptionIDs: []uint32{maxVarint}}, Subscriptions: []Subscription{
			{Filter: "a", QoS: 1, NoLocal: true, RetainAsPublished: true, RetainHandling: SendNoRetained},
		},
	}},
	{V311, "90 04 0001 02 80", &Suback{ID: 1, Reasons: []Reason{GrantedQoS2, UnspecifiedError}}},
	{V5, "90 04 0001 00 87", &Suback{ID: 1, Reasons: []Reason{NotAuthorized}}},
	{V311, "a2 05 0001 0001 'a'", &Unsubscribe{ID: 1, Filters: []string{"a"}}},
	{V311, "b0 02 0001", &Unsuback{ID: 1}},
	{V5, "b0 05 0001 00 00 11", &Unsuback{ID: 1, Reasons: []Reason{Success, NoSubscriptionExisted}}},
	{V311, "c0 00", &Pingreq{}},
	{V5, "d0 00", &Pingresp{}},
	{V311, "e0 00", &Disconnect{}},
	{V5, "e0 01 04", &Disconnect{Reason: DisconnectWithWill}},
	{V5, "e0 07 00 05 11 00000000", &Disconnect{Properties: Properties{SessionExpiry: Some[uint32](0)}}},
	{V5, "f0 06 18 04 15 0001 'm'", &Auth{Reason: ContinueAuthentication, Properties: Properties{AuthMethod: "m"}}},
}

func TestSamples(t *testing.T) {
	for _, s := range samples {
		want := wire(s.bytes)
		if got, err := Append([]byte("before"), s.packet, s.version); err != nil || string(got) != "before"+string(want) {
			t.Errorf("%s: encoded as %x, %v", s.bytes, got[len("before"):], err)
		}
		if got, err := decode(want, s.version); err != nil || !reflect.DeepEqual(got, s.packet) {
			t.Errorf("%s: decoded as %+v, %v", s.bytes, got, err)
		}
		for n := 1; n < len(want); n++ {
			if _, err := decode(want[:n], s.version); err != io.ErrUnexpectedEOF {
				t.Errorf("%s, cut after %d bytes: got %v", s.bytes, n, err)
			}
		}
	}
}

// TestOldVersionGetsWhatItCanCarry encodes what only version 5 has.
func TestOldVersionGetsWhatItCanCarry(t *testing.T) {
	why := Properties{ReasonString: "why"}
	for want, p := range map[string]Packet{
		"20 02 00 03":        &Connack{Reason: QuotaExceeded, Properties: why},
		"20 02 00 05":        &Connack{Reason: BadAuthMethod},
		"30 03 0001 'a'":     &Publish{Topic: "a", Properties: Properties{ContentType: "t"}},
		"40 02 0001":         &Ack{Kind: TypePuback, ID: 1, Reason: NoMatchingSubscribers, Properties: why},
		"90 04 0001 01 80":   &Suback{ID: 1, Reasons: []Reason{GrantedQoS1, NotAuthorized}},
		"b0 02 0001":         &Unsuback{ID: 1, Reasons: []Reason{NoSubscriptionExisted}},
		"82 05 0001 0000 01": &Subscribe{ID: 1, Subscriptions: []Subscription{{QoS: 1, NoLocal: true}}},
	} {
		if got, err := Append(nil, p, V311); err != nil || !bytes.Equal(got, wire(want)) {
			t.Errorf("%+v: got %x, %v; want %s", p, got, err, want)
		}
	}
}

func TestVersion31(t *testing.T) {
	for bytes, want := range map[string]Packet{
		"6a 02 0001":                          &Ack{Kind: TypePubrel, ID: 1},
		"8a 06 0001 0001 'a' 00":              &Subscribe{ID: 1, Subscriptions: []Subscription{{Filter: "a"}}},
		"10 0e 0006 'MQIsdp' 83 c0 0000 0000": &Connect{Version: V31, Bridge: true},
	} {
		if got, err := decode(wire(bytes), V31); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: decoded as %+v, %v", bytes, got, err)
		}
	}
	if got, _ := Append(nil, &Connack{SessionPresent: true}, V31); !bytes.Equal(got, wire("20 02 00 00")) {
		t.Errorf("a CONNACK has a flag that version 3.1 lacks: %x", got)
	}
}

func TestReadUnchecked(t *testing.T) {
	for _, c := range []struct {
		bytes  string
		want   *Publish // nil if the packet is invalid
		unread int
	}{
		{"32 08 0002 00 '#' 0007 'hi'", &Publish{QoS: 1, Topic: "\x00#", ID: 7, Payload: []byte("hi")}, 0},
		{"33 09 0002 'ab' 0007 'big'", &Publish{QoS: 1, Retain: true, Topic: "ab", ID: 7}, 3},
		{"30 02 0000", &Publish{}, 0},
		{"30 03 0002 'ab'", nil, 0},
		{"32 03 0001 'a' 0001", nil, 0},
		{"36 05 0001 'a' 0001", nil, 0},
		{"32 08 0002 'ab' 0007", nil, 0},
	} {
		r := bytes.NewReader(wire(c.bytes))
		h, _ := ReadHeader(r)
		got, unread, err := ReadUnchecked(r, h, 10)
		if (err != nil) != (c.want == nil) ||
			err == nil && (!reflect.DeepEqual(got, c.want) || unread != c.unread || r.Len() != unread) {
			t.Errorf("%s: got %+v with %d unread bytes, %v", c.bytes, got, unread, err)
		}
	}
}

var invalid = []struct {
	what    string
	version Version
	bytes   string
	want    Reason
}{
	{"type 0", V5, "00 00", MalformedPacket},
	{"a TLS handshake", V5, "16 03 01", MalformedPacket},
	{"an HTTP request", V5, "'GET'", MalformedPacket},
	{"a SUBSCRIBE without its flag", V311, "80 06 0001 0001 'a' 00", MalformedPacket},
	{"a length of five bytes", V5, "30 80 80 80 80 01", MalformedPacket},
	{"the largest length", V5, "30 ff ff ff 7f", PacketTooLarge},
	{"bytes after the last field", V5, "c0 01 00", MalformedPacket},
	{"a string that exceeds the packet", V311, "30 03 0002 'a'", MalformedPacket},
	{"another protocol", V5, "10 0a 0002 'hj' 04 02 0000 0000", MalformedPacket},
	{"the name of version 3.1 in 3.1.1", V5, "10 0e 0006 'MQIsdp' 04 02 0000 0000", UnsupportedVersion},
	{"a bridge's bit in version 5", V5, "10 0d 0004 'MQTT' 85 02 0000 00 0000", UnsupportedVersion},
	{"a PUBREL with DUP in 3.1.1", V311, "6a 02 0001", MalformedPacket},
	{"a missing user name in 3.1.1", V5, "10 0c 0004 'MQTT' 04 82 0000 0000", MalformedPacket},
	{"version 6", V5, "10 0c 0004 'MQTT' 06 02 0000 0000", UnsupportedVersion},
	{"the reserved flag", V5, "10 0c 0004 'MQTT' 04 03 0000 0000", MalformedPacket},
	{"a will's QoS without a will", V5, "10 0c 0004 'MQTT' 04 0a 0000 0000", MalformedPacket},
	{"a will with QoS 3", V5, "10 11 0004 'MQTT' 04 1e 0000 0000 0001 'w' 0000", MalformedPacket},
	{"a will with a wildcard", V5, "10 11 0004 'MQTT' 04 06 0000 0000 0001 '#' 0000", TopicNameInvalid},
	{"a password without a user", V5, "10 0e 0004 'MQTT' 04 42 0000 0000 0000", MalformedPacket},
	{"a receive maximum of 0", V5, "10 10 0004 'MQTT' 05 02 0000 03 21 0000 0000", ProtocolError},
	{"data without a method", V5, "10 10 0004 'MQTT' 05 02 0000 03 16 0000 0000", ProtocolError},
	{"QoS 3", V311, "36 05 0001 'a' 0001", MalformedPacket},
	{"DUP with QoS 0", V311, "38 03 0001 'a'", MalformedPacket},
	{"packet ID 0", V311, "32 05 0001 'a' 0000", ProtocolError},
	{"no topic", V5, "30 03 0000 00", ProtocolError},
	{"a wildcard in a topic", V311, "30 04 0002 'a+'", TopicNameInvalid},
	{"a null character", V311, "30 03 0001 00", MalformedPacket},
	{"a surrogate", V311, "30 05 0003 eda080", MalformedPacket},
	{"a noncharacter", V311, "30 05 0003 efbfbf", MalformedPacket},
	{"topic alias 0", V5, "30 07 0001 'a' 03 23 0000", TopicAliasInvalid},
	{"a repeated property", V5, "30 08 0001 'a' 04 01 00 01 00", ProtocolError},
	{"a property of another packet", V5, "30 07 0001 'a' 03 21 0001", MalformedPacket},
	{"an unknown property", V5, "30 05 0001 'a' 01 7f", MalformedPacket},
	{"a property that exceeds its list", V5, "30 09 0001 'a' 01 02 00000001", MalformedPacket},
	{"a padded integer", V5, "30 05 0001 'a' 80 00", MalformedPacket},
	{"a wildcard in a response topic", V5, "30 08 0001 'a' 04 08 0001 '#'", ProtocolError},
	{"an unknown reason", V5, "40 03 0001 7f", MalformedPacket},
	{"a reason in 3.1.1", V311, "40 03 0001 00", MalformedPacket},
	{"no filters", V311, "82 02 0001", ProtocolError},
	{"options in 3.1.1", V311, "82 06 0001 0001 'a' 04", MalformedPacket},
	{"retain handling 3", V5, "82 07 0001 00 0001 'a' 30", ProtocolError},
	{"two subscription identifiers", V5, "82 0b 0001 04 0b 01 0b 02 0001 'a' 00", ProtocolError},
	{"subscription identifier 0", V5, "82 09 0001 02 0b 00 0001 'a' 00", ProtocolError},
	{"AUTH in 3.1.1", V311, "f0 00", MalformedPacket},
}

func TestInvalidPackets(t *testing.T) {
	for _, c := range invalid {
		if p, err := decode(wire(c.bytes), c.version); reasonOf(err) != c.want {
			t.Errorf("%s: got %+v, %v (%v); want %v", c.what, p, err, reasonOf(err), c.want)
		}
	}
}

// TestSizes crosses the points at which the length gains a byte, and at which Read grows its buffer.
func TestSizes(t *testing.T) {
	sizes := map[int]int{127: 129, 128: 131, 4097: 4100, 16383: 16386, 16384: 16388, 1 << 21: 1<<21 + 5}
	for remaining, size := range sizes {
		want := &Publish{Topic: "a", Payload: bytes.Repeat([]byte("0123456"), remaining)[:remaining-3]}
		b, err := Append(nil, want, V311)
		if err != nil || len(b) != size {
			t.Fatalf("%d bytes: encoded in %d, %v", remaining, len(b), err)
		}
		if got, err := Read(bytes.NewReader(b), V311, size); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%d bytes: decoded wrongly: %v", remaining, err)
		}
		if _, err := Read(bytes.NewReader(b), V311, size-1); reasonOf(err) != PacketTooLarge {
			t.Errorf("%d bytes, above the limit: got %v", remaining, err)
		}
	}
	long := &Publish{Topic: strings.Repeat("a", 1<<16)}
	if b, err := Append(nil, long, V5); b != nil || reasonOf(err) != PacketTooLarge {
		t.Errorf("a topic that is too long: got %d bytes, %v", len(b), err)
	}
}

func TestListsOfConnectAreShort(t *testing.T) {
	for n, want := range map[int]Reason{maxConnectList: Success, maxConnectList + 1: PacketTooLarge} {
		many := Properties{User: make([]UserProperty, n)}
		for _, p := range []*Connect{
			{Version: V5, Properties: many},
			{Version: V5, Will: &Will{Topic: "a", Properties: many}},
		} {
			b, _ := Append(nil, p, V5)
			if _, err := decode(b, V5); reasonOf(err) != want {
				t.Errorf("%d user properties: got %v", n, err)
			}
		}
	}
}

func TestListsAreLimited(t *testing.T) {
	for n, want := range map[int]Reason{MaxList: Success, MaxList + 1: PacketTooLarge} {
		for _, p := range []Packet{
			&Subscribe{ID: 1, Subscriptions: make([]Subscription, n)},
			&Unsubscribe{ID: 1, Filters: make([]string, n)},
			&Disconnect{Properties: Properties{User: make([]UserProperty, n)}},
		} {
			b, _ := Append(nil, p, V5)
			if _, err := decode(b, V5); reasonOf(err) != want {
				t.Errorf("%v with %d elements: got %v", p.Type(), n, err)
			}
		}
	}
}

// hungryReader notes the largest buffer that it is asked to fill.
type hungryReader struct {
	io.Reader
	largest int
}

func (r *hungryReader) Read(b []byte) (int, error) {
	r.largest = max(r.largest, cap(b))
	return r.Reader.Read(b)
}

func TestMemoryFollowsTheData(t *testing.T) {
	const sent = 10_000
	r := &hungryReader{Reader: iotest.HalfReader(bytes.NewReader(make([]byte, sent)))}
	_, err := ReadBody(r, Header{Type: TypePublish, Remaining: 100 << 20}, V5, maxVarint)
	if err != io.ErrUnexpectedEOF || r.largest > 5*sent {
		t.Errorf("%d bytes of a huge packet have taken a buffer of %d: %v", sent, r.largest, err)
	}
}

// FuzzRead checks that Read refuses a packet with a reason, or returns one that survives another round trip.
func FuzzRead(f *testing.F) {
	for _, s := range samples {
		f.Add(wire(s.bytes), s.version == V5)
	}
	for _, c := range invalid {
		f.Add(wire(c.bytes), c.version == V5)
	}
	f.Fuzz(func(t *testing.T, b []byte, five bool) {
		v := map[bool]Version{false: V311, true: V5}[five]
		p, err := decode(b, v)
		if err != nil {
			// The text of an error goes back to the client, in a string.
			if err != io.EOF && err != io.ErrUnexpectedEOF && (!reasonOf(err).Failed() || !ValidString(err.Error())) {
				t.Fatalf("got the error %q", err)
			}
			return
		}
		encoded, err := Append(nil, p, v)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := decode(encoded, v); err != nil || !reflect.DeepEqual(again, p) {
			t.Fatalf("%+v has become %+v: %v", p, again, err)
		}
	})
}
