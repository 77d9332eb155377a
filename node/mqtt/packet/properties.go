package packet

// Properties has the properties of all packets (section 2.2.2.2). Only version 5 has them. A field that isn't Optional
// is absent if it is zero or nil. Durations are in seconds.
type Properties struct {
	// These belong to a message: a PUBLISH or a will.
	PayloadFormat   Optional[byte] // 1 for UTF-8
	MessageExpiry   Optional[uint32]
	ContentType     string
	ResponseTopic   string
	CorrelationData []byte
	WillDelay       uint32   // only in a will
	TopicAlias      uint16   // only in a PUBLISH
	SubscriptionIDs []uint32 // any number in a PUBLISH from a server, and at most one in a SUBSCRIBE

	// These belong to a CONNECT or a CONNACK.
	SessionExpiry     Optional[uint32] // also in a DISCONNECT
	ReceiveMaximum    uint16
	TopicAliasMaximum uint16
	MaximumPacketSize uint32
	AuthMethod        string // also in an AUTH
	AuthData          []byte // also in an AUTH

	// These belong to a CONNECT.
	RequestProblemInfo  Optional[bool]
	RequestResponseInfo Optional[bool]

	// These belong to a CONNACK.
	AssignedClientID         string
	ServerKeepAlive          Optional[uint16]
	ResponseInfo             string
	ServerReference          string // also in a DISCONNECT
	MaximumQoS               Optional[byte]
	RetainAvailable          Optional[bool]
	WildcardsAvailable       Optional[bool]
	SubscriptionIDsAvailable Optional[bool]
	SharedAvailable          Optional[bool]

	ReasonString string         // in all packets that have a reason
	User         []UserProperty // in all packets that have properties
}

// UserProperty is a pair that the application defines. Keys can repeat, and the order matters.
type UserProperty struct{ Key, Value string }

const (
	idPayloadFormat            = 0x01
	idMessageExpiry            = 0x02
	idContentType              = 0x03
	idResponseTopic            = 0x08
	idCorrelationData          = 0x09
	idSubscriptionID           = 0x0B
	idSessionExpiry            = 0x11
	idAssignedClientID         = 0x12
	idServerKeepAlive          = 0x13
	idAuthMethod               = 0x15
	idAuthData                 = 0x16
	idRequestProblemInfo       = 0x17
	idWillDelay                = 0x18
	idRequestResponseInfo      = 0x19
	idResponseInfo             = 0x1A
	idServerReference          = 0x1C
	idReasonString             = 0x1F
	idReceiveMaximum           = 0x21
	idTopicAliasMaximum        = 0x22
	idTopicAlias               = 0x23
	idMaximumQoS               = 0x24
	idRetainAvailable          = 0x25
	idUser                     = 0x26
	idMaximumPacketSize        = 0x27
	idWildcardsAvailable       = 0x28
	idSubscriptionIDsAvailable = 0x29
	idSharedAvailable          = 0x2A
)

// place is a set of the places where properties can appear.
type place uint16

const (
	inConnect place = 1 << iota
	inWill
	inConnack
	inPublish
	inAck // also SUBACK and UNSUBACK
	inSubscribe
	inUnsubscribe
	inDisconnect
	inAuth

	inMessage = inPublish | inWill
	anywhere  = ^place(0)
)

// allowed says where each property may appear.
var allowed = [...]place{
	idPayloadFormat:            inMessage,
	idMessageExpiry:            inMessage,
	idContentType:              inMessage,
	idResponseTopic:            inMessage,
	idCorrelationData:          inMessage,
	idSubscriptionID:           inPublish | inSubscribe,
	idSessionExpiry:            inConnect | inConnack | inDisconnect,
	idAssignedClientID:         inConnack,
	idServerKeepAlive:          inConnack,
	idAuthMethod:               inConnect | inConnack | inAuth,
	idAuthData:                 inConnect | inConnack | inAuth,
	idRequestProblemInfo:       inConnect,
	idWillDelay:                inWill,
	idRequestResponseInfo:      inConnect,
	idResponseInfo:             inConnack,
	idServerReference:          inConnack | inDisconnect,
	idReasonString:             inConnack | inAck | inDisconnect | inAuth,
	idReceiveMaximum:           inConnect | inConnack,
	idTopicAliasMaximum:        inConnect | inConnack,
	idTopicAlias:               inPublish,
	idMaximumQoS:               inConnack,
	idRetainAvailable:          inConnack,
	idUser:                     anywhere,
	idMaximumPacketSize:        inConnect | inConnack,
	idWildcardsAvailable:       inConnack,
	idSubscriptionIDsAvailable: inConnack,
	idSharedAvailable:          inConnack,
}

// properties reads a list: its size in bytes, and then pairs of an ID and a value. A failure empties d.rest, which ends
// the loop and all further decoding.
func (d *decoder) properties(p *Properties, in place) {
	if d.version != V5 {
		return
	}

	// The decoder is limited to the list meanwhile, so that no property can reach beyond it.
	list := d.take(int(d.varint()))
	after := d.rest
	var seen [len(allowed)]bool
	for d.rest = list; d.more(); {
		id := d.byte()
		switch repeats := id == idUser || (id == idSubscriptionID && in == inPublish); {
		case int(id) >= len(allowed) || allowed[id]&in == 0:
			d.fail(MalformedPacket, "it must not have the property 0x%02X", id)
		case seen[id] && !repeats:
			d.fail(ProtocolError, "it has the property 0x%02X twice", id)
		default:
			seen[id] = true
			d.property(p, id)
		}
	}

	if p.AuthData != nil && p.AuthMethod == "" {
		d.fail(ProtocolError, "it has authentication data, but no method")
	}
	if d.err == nil {
		d.rest = after
	}
}

func (d *decoder) property(p *Properties, id byte) {
	switch id {
	case idPayloadFormat:
		p.PayloadFormat = Some(bit(d.flag(ProtocolError), 1))
	case idMessageExpiry:
		p.MessageExpiry = Some(d.uint32())
	case idContentType:
		p.ContentType = d.string()
	case idResponseTopic:
		p.ResponseTopic = d.topic(ProtocolError)
	case idCorrelationData:
		p.CorrelationData = d.bytes()
	case idSubscriptionID:
		p.SubscriptionIDs = append(p.SubscriptionIDs, positive(d, d.varint(), ProtocolError, "subscription identifier"))
		d.limitList(len(p.SubscriptionIDs), "subscription identifiers")
	case idSessionExpiry:
		p.SessionExpiry = Some(d.uint32())
	case idAssignedClientID:
		p.AssignedClientID = d.string()
	case idServerKeepAlive:
		p.ServerKeepAlive = Some(d.uint16())
	case idAuthMethod:
		p.AuthMethod = d.string()
	case idAuthData:
		p.AuthData = d.bytes()
	case idRequestProblemInfo:
		p.RequestProblemInfo = Some(d.flag(ProtocolError))
	case idWillDelay:
		p.WillDelay = d.uint32()
	case idRequestResponseInfo:
		p.RequestResponseInfo = Some(d.flag(ProtocolError))
	case idResponseInfo:
		p.ResponseInfo = d.string()
	case idServerReference:
		p.ServerReference = d.string()
	case idReasonString:
		p.ReasonString = d.string()
	case idReceiveMaximum:
		p.ReceiveMaximum = positive(d, d.uint16(), ProtocolError, "receive maximum")
	case idTopicAliasMaximum:
		p.TopicAliasMaximum = d.uint16()
	case idTopicAlias:
		p.TopicAlias = positive(d, d.uint16(), TopicAliasInvalid, "topic alias")
	case idMaximumQoS:
		p.MaximumQoS = Some(bit(d.flag(ProtocolError), 1))
	case idRetainAvailable:
		p.RetainAvailable = Some(d.flag(ProtocolError))
	case idUser:
		p.User = append(p.User, UserProperty{d.string(), d.string()})
		d.limitList(len(p.User), "user properties")
	case idMaximumPacketSize:
		p.MaximumPacketSize = positive(d, d.uint32(), ProtocolError, "maximum packet size")
	case idWildcardsAvailable:
		p.WildcardsAvailable = Some(d.flag(ProtocolError))
	case idSubscriptionIDsAvailable:
		p.SubscriptionIDsAvailable = Some(d.flag(ProtocolError))
	case idSharedAvailable:
		p.SharedAvailable = Some(d.flag(ProtocolError))
	}
}

func positive[T uint16 | uint32](d *decoder, n T, otherwise Reason, name string) T {
	if n == 0 {
		d.fail(otherwise, "its %s is 0", name)
	}
	return n
}

func (e *encoder) properties(p *Properties) {
	if e.version != V5 {
		return
	}

	start := e.begin()
	putOptional(e, idPayloadFormat, p.PayloadFormat, e.byte)
	putOptional(e, idMessageExpiry, p.MessageExpiry, e.uint32)
	put(e, idContentType, p.ContentType, e.string)
	put(e, idResponseTopic, p.ResponseTopic, e.string)
	e.putBytes(idCorrelationData, p.CorrelationData)
	for _, id := range p.SubscriptionIDs {
		e.byte(idSubscriptionID)
		e.varint(id)
	}
	putOptional(e, idSessionExpiry, p.SessionExpiry, e.uint32)
	put(e, idAssignedClientID, p.AssignedClientID, e.string)
	putOptional(e, idServerKeepAlive, p.ServerKeepAlive, e.uint16)
	put(e, idAuthMethod, p.AuthMethod, e.string)
	e.putBytes(idAuthData, p.AuthData)
	putOptional(e, idRequestProblemInfo, p.RequestProblemInfo, e.flag)
	put(e, idWillDelay, p.WillDelay, e.uint32)
	putOptional(e, idRequestResponseInfo, p.RequestResponseInfo, e.flag)
	put(e, idResponseInfo, p.ResponseInfo, e.string)
	put(e, idServerReference, p.ServerReference, e.string)
	put(e, idReasonString, p.ReasonString, e.string)
	put(e, idReceiveMaximum, p.ReceiveMaximum, e.uint16)
	put(e, idTopicAliasMaximum, p.TopicAliasMaximum, e.uint16)
	put(e, idTopicAlias, p.TopicAlias, e.uint16)
	putOptional(e, idMaximumQoS, p.MaximumQoS, e.byte)
	putOptional(e, idRetainAvailable, p.RetainAvailable, e.flag)
	for _, u := range p.User {
		e.byte(idUser)
		e.string(u.Key)
		e.string(u.Value)
	}
	put(e, idMaximumPacketSize, p.MaximumPacketSize, e.uint32)
	putOptional(e, idWildcardsAvailable, p.WildcardsAvailable, e.flag)
	putOptional(e, idSubscriptionIDsAvailable, p.SubscriptionIDsAvailable, e.flag)
	putOptional(e, idSharedAvailable, p.SharedAvailable, e.flag)
	e.end(start)
}

// put appends a property unless its value is zero.
func put[T comparable](e *encoder, id byte, value T, write func(T)) {
	var zero T
	putOptional(e, id, Optional[T]{value, value != zero}, write)
}

func putOptional[T any](e *encoder, id byte, o Optional[T], write func(T)) {
	if o.Set {
		e.byte(id)
		write(o.Value)
	}
}

func (e *encoder) putBytes(id byte, value []byte) {
	putOptional(e, id, Optional[[]byte]{value, value != nil}, e.bytes)
}

func (e *encoder) flag(set bool) { e.byte(bit(set, 1)) }
