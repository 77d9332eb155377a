package packet

import "strings"

// This file has the layout of each packet after its fixed header (chapter 3 of the MQTT 5.0 specification).
//
// The decoder keeps its first error and then returns only zeros, so the methods needn't check each step. Before version
// 5, the calls for properties do nothing.

// bridge is the bit of the protocol level with which a client says that it is a broker. Mosquitto has introduced it.
const bridge = 1 << 7

// The flags of a CONNECT.
const (
	connectReserved = 1 << 0
	cleanStart      = 1 << 1
	hasWill         = 1 << 2
	willQoSShift    = 3
	willRetain      = 1 << 5
	hasPassword     = 1 << 6
	hasUsername     = 1 << 7
)

func (p *Connect) encode(e *encoder) {
	e.version = p.Version
	e.string(p.Version.protocol())
	e.byte(byte(p.Version) | bit(p.Bridge, bridge))

	flags := bit(p.CleanStart, cleanStart) | bit(p.Password != nil, hasPassword) | bit(p.Username.Set, hasUsername)
	if p.Will != nil {
		flags |= hasWill | p.Will.QoS<<willQoSShift | bit(p.Will.Retain, willRetain)
	}
	e.byte(flags)
	e.uint16(p.KeepAlive)
	e.properties(&p.Properties)

	e.string(p.ClientID)
	if p.Will != nil {
		e.properties(&p.Will.Properties)
		e.string(p.Will.Topic)
		e.bytes(p.Will.Payload)
	}
	if p.Username.Set {
		e.string(p.Username.Value)
	}
	if p.Password != nil {
		e.bytes(p.Password)
	}
}

func (p *Connect) decode(d *decoder) {
	name, level := d.string(), d.byte()
	p.Version, p.Bridge = Version(level&^bridge), level&bridge != 0
	d.version = p.Version
	switch {
	case name != V5.protocol() && name != V31.protocol():
		d.fail(MalformedPacket, "the protocol is %.20q instead of MQTT", name)
	case name != p.Version.protocol(), p.Version < V31, p.Version > V5, p.Version == V5 && p.Bridge:
		d.fail(UnsupportedVersion, "protocol level %d is not supported; use MQTT 3.1.1 or 5", level)
	}

	flags := d.byte()
	willQoS := flags >> willQoSShift & 3
	switch {
	case flags&connectReserved != 0:
		d.fail(MalformedPacket, "its reserved flag is set")
	case willQoS == 3:
		d.fail(MalformedPacket, "its will has QoS 3")
	case flags&hasWill == 0 && (willQoS != 0 || flags&willRetain != 0):
		d.fail(MalformedPacket, "it has flags for a will, but no will")
	case p.Version != V5 && flags&(hasUsername|hasPassword) == hasPassword:
		d.fail(MalformedPacket, "in MQTT 3.1.1, a password needs a user name; send any name")
	}

	p.CleanStart = flags&cleanStart != 0
	p.KeepAlive = d.uint16()
	d.properties(&p.Properties, inConnect)
	p.ClientID = d.string()
	if flags&hasWill != 0 {
		p.Will = &Will{QoS: willQoS, Retain: flags&willRetain != 0}
		d.properties(&p.Will.Properties, inWill)
		p.Will.Topic = d.topic(TopicNameInvalid)
		if p.Will.Topic == "" {
			d.fail(TopicNameInvalid, "its will has no topic")
		}
		p.Will.Payload = d.bytes()
	}

	// In version 3.1, the packet can end before the fields that its flags announce.
	if flags&hasUsername != 0 && (d.more() || p.Version != V31) {
		p.Username = Some(d.string())
	}
	if flags&hasPassword != 0 && (d.more() || p.Version != V31) {
		p.Password = d.bytes()
	}
}

func (p *Connack) encode(e *encoder) {
	e.byte(bit(p.SessionPresent && e.version != V31, 1))
	if e.version != V5 {
		e.byte(p.Reason.returnCode())
		return
	}
	e.byte(byte(p.Reason))
	e.properties(&p.Properties)
}

func (p *Connack) decode(d *decoder) {
	p.SessionPresent = d.flag(MalformedPacket)
	if d.version == V5 {
		p.Reason = d.reason()
		d.properties(&p.Properties, inConnack)
	} else if code := d.byte(); int(code) < len(returnCodes) {
		p.Reason = returnCodes[code]
	} else {
		d.fail(MalformedPacket, "the return code %d doesn't exist", code)
	}
}

// The flags of a PUBLISH.
const (
	retain   = 1 << 0
	qosShift = 1
	dup      = 1 << 3
)

func (p *Publish) flags() byte { return bit(p.Dup, dup) | p.QoS<<qosShift | bit(p.Retain, retain) }

func (p *Publish) encode(e *encoder) {
	e.string(p.Topic)
	if p.QoS > 0 {
		e.uint16(p.ID)
	}
	e.properties(&p.Properties)
	e.out = append(e.out, p.Payload...)
}

func (p *Publish) decodeFlags(d *decoder) {
	flags := d.header.Flags
	p.Dup = flags&dup != 0
	p.QoS = flags >> qosShift & 3
	p.Retain = flags&retain != 0

	switch {
	case p.QoS == 3:
		d.fail(MalformedPacket, "it has QoS 3")
	case p.QoS == 0 && p.Dup:
		d.fail(MalformedPacket, "it has QoS 0 and the DUP flag")
	}
}

func (p *Publish) decode(d *decoder) {
	p.decodeFlags(d)
	p.Topic = d.topic(TopicNameInvalid)
	if p.QoS > 0 {
		p.ID = d.id()
	}
	d.properties(&p.Properties, inPublish)
	if p.Topic == "" && p.Properties.TopicAlias == 0 {
		d.fail(ProtocolError, "it has no topic")
	}
	p.Payload = d.take(len(d.rest))
}

func (p *Ack) encode(e *encoder) {
	e.uint16(p.ID)
	e.outcome(p.Reason, &p.Properties)
}

func (p *Ack) decode(d *decoder) {
	p.ID = d.id()
	p.Reason = d.outcome(&p.Properties, inAck)
}

// The options of a subscription. The lowest two bits are the QoS.
const (
	noLocal             = 1 << 2
	retainAsPublished   = 1 << 3
	retainHandlingShift = 4
)

func (p *Subscribe) encode(e *encoder) {
	e.uint16(p.ID)
	e.properties(&p.Properties)
	for _, s := range p.Subscriptions {
		options := s.QoS
		if e.version == V5 {
			options |= bit(s.NoLocal, noLocal) | bit(s.RetainAsPublished, retainAsPublished) |
				s.RetainHandling<<retainHandlingShift
		}
		e.string(s.Filter)
		e.byte(options)
	}
}

func (p *Subscribe) decode(d *decoder) {
	p.ID = d.id()
	d.properties(&p.Properties, inSubscribe)
	for d.moreFilters(len(p.Subscriptions)) {
		filter, options := d.string(), d.byte()
		s := Subscription{
			Filter:            filter,
			QoS:               options & 3,
			NoLocal:           options&noLocal != 0,
			RetainAsPublished: options&retainAsPublished != 0,
			RetainHandling:    options >> retainHandlingShift & 3,
		}
		switch {
		case options>>6 != 0 || (d.version != V5 && options > 2):
			d.fail(MalformedPacket, "the options of %.40q have reserved bits", filter)
		case s.QoS == 3 || s.RetainHandling == 3:
			d.fail(ProtocolError, "the QoS or the retain handling of %.40q is 3", filter)
		}
		p.Subscriptions = append(p.Subscriptions, s)
	}
}

func (p *Suback) encode(e *encoder) {
	e.uint16(p.ID)
	e.properties(&p.Properties)
	for _, r := range p.Reasons {
		if e.version != V5 && r.Failed() {
			r = UnspecifiedError
		}
		e.byte(byte(r))
	}
}

func (p *Suback) decode(d *decoder) {
	p.ID = d.id()
	d.properties(&p.Properties, inAck)
	for d.moreFilters(len(p.Reasons)) {
		r := d.reason()
		if d.version != V5 && r > GrantedQoS2 && r != UnspecifiedError {
			d.fail(MalformedPacket, "the return code %d doesn't exist", byte(r))
		}
		p.Reasons = append(p.Reasons, r)
	}
}

func (p *Unsubscribe) encode(e *encoder) {
	e.uint16(p.ID)
	e.properties(&p.Properties)
	for _, filter := range p.Filters {
		e.string(filter)
	}
}

func (p *Unsubscribe) decode(d *decoder) {
	p.ID = d.id()
	d.properties(&p.Properties, inUnsubscribe)
	for d.moreFilters(len(p.Filters)) {
		p.Filters = append(p.Filters, d.string())
	}
}

func (p *Unsuback) encode(e *encoder) {
	e.uint16(p.ID)
	if e.version == V5 {
		e.properties(&p.Properties)
		for _, r := range p.Reasons {
			e.byte(byte(r))
		}
	}
}

func (p *Unsuback) decode(d *decoder) {
	p.ID = d.id()
	d.properties(&p.Properties, inAck)
	for d.version == V5 && d.moreFilters(len(p.Reasons)) {
		p.Reasons = append(p.Reasons, d.reason())
	}
}

func (*Pingreq) encode(*encoder)  {}
func (*Pingreq) decode(*decoder)  {}
func (*Pingresp) encode(*encoder) {}
func (*Pingresp) decode(*decoder) {}

func (p *Disconnect) encode(e *encoder) { e.outcome(p.Reason, &p.Properties) }
func (p *Disconnect) decode(d *decoder) { p.Reason = d.outcome(&p.Properties, inDisconnect) }

func (p *Auth) encode(e *encoder) {
	e.byte(byte(p.Reason))
	e.properties(&p.Properties)
}

func (p *Auth) decode(d *decoder) {
	if d.version != V5 {
		d.fail(MalformedPacket, "MQTT 3.1.1 has no such packet")
	}
	p.Reason = d.outcome(&p.Properties, inAuth)
}

// outcome appends a reason and properties at the end of a packet. It leaves out empty properties, and then a Success.
func (e *encoder) outcome(reason Reason, p *Properties) {
	if e.version != V5 {
		return
	}

	start := len(e.out)
	e.byte(byte(reason))
	e.properties(p)
	if len(e.out) == start+2 {
		e.out = e.out[:start+int(bit(reason != Success, 1))]
	}
}

func (d *decoder) outcome(p *Properties, in place) (reason Reason) {
	if d.version == V5 && d.more() {
		if reason = d.reason(); d.more() {
			d.properties(p, in)
		}
	}
	return reason
}

func (d *decoder) reason() Reason {
	r := Reason(d.byte())
	if r != Success && reasonNames[r] == "" {
		d.fail(MalformedPacket, "%v doesn't exist", r)
	}
	return r
}

func (d *decoder) id() uint16 {
	id := d.uint16()
	if id == 0 {
		d.fail(ProtocolError, "its packet identifier is 0")
	}
	return id
}

// flag reads a byte that must be 0 or 1.
func (d *decoder) flag(otherwise Reason) bool {
	b := d.byte()
	if b > 1 {
		d.fail(otherwise, "a byte that must be 0 or 1 is %d", b)
	}
	return b == 1
}

// topic reads a topic name, which may be empty.
func (d *decoder) topic(ifWildcard Reason) string {
	name := d.string()
	if strings.ContainsAny(name, "+#") {
		d.fail(ifWildcard, "the topic %.80q has '+' or '#', which are only allowed in filters", name)
	}
	return name
}

// MaxList limits the filters of a packet, its user properties and its subscription identifiers. An element can take ten
// times more memory than bytes in the packet, so the size of the packet alone is a weak limit.
const MaxList = 10_000

// maxConnectList replaces MaxList in a CONNECT. Its password comes last, so a server must decode it for anybody.
const maxConnectList = 256

// moreFilters reports whether a list with one element per filter goes on after n elements.
func (d *decoder) moreFilters(n int) bool {
	if n == 0 && !d.more() {
		d.fail(ProtocolError, "it has no filters")
	}
	d.limitList(n, "filters")
	return d.more()
}

func (d *decoder) limitList(n int, what string) {
	limit := MaxList
	if d.header.Type == TypeConnect {
		limit = maxConnectList
	}
	if n > limit {
		d.fail(PacketTooLarge, "it has more than %d %s", limit, what)
	}
}
