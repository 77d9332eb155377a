package packet

import (
	"fmt"
	"slices"
)

// Reason is a reason code of version 5 (section 2.4). For 3.1.1, Read and Append translate it from and to the return
// codes of CONNACK and SUBACK.
type Reason byte

// The reasons. Success also stands for "normal disconnection" and "granted QoS 0".
const (
	Success                     Reason = 0x00
	GrantedQoS1                 Reason = 0x01
	GrantedQoS2                 Reason = 0x02
	DisconnectWithWill          Reason = 0x04
	NoMatchingSubscribers       Reason = 0x10
	NoSubscriptionExisted       Reason = 0x11
	ContinueAuthentication      Reason = 0x18
	Reauthenticate              Reason = 0x19
	UnspecifiedError            Reason = 0x80
	MalformedPacket             Reason = 0x81
	ProtocolError               Reason = 0x82
	ImplementationError         Reason = 0x83
	UnsupportedVersion          Reason = 0x84
	ClientIDInvalid             Reason = 0x85
	BadCredentials              Reason = 0x86
	NotAuthorized               Reason = 0x87
	ServerUnavailable           Reason = 0x88
	ServerBusy                  Reason = 0x89
	Banned                      Reason = 0x8A
	ServerShuttingDown          Reason = 0x8B
	BadAuthMethod               Reason = 0x8C
	KeepAliveTimeout            Reason = 0x8D
	SessionTakenOver            Reason = 0x8E
	TopicFilterInvalid          Reason = 0x8F
	TopicNameInvalid            Reason = 0x90
	PacketIDInUse               Reason = 0x91
	PacketIDNotFound            Reason = 0x92
	ReceiveMaximumExceeded      Reason = 0x93
	TopicAliasInvalid           Reason = 0x94
	PacketTooLarge              Reason = 0x95
	MessageRateTooHigh          Reason = 0x96
	QuotaExceeded               Reason = 0x97
	AdministrativeAction        Reason = 0x98
	PayloadFormatInvalid        Reason = 0x99
	RetainNotSupported          Reason = 0x9A
	QoSNotSupported             Reason = 0x9B
	UseAnotherServer            Reason = 0x9C
	ServerMoved                 Reason = 0x9D
	SharedNotSupported          Reason = 0x9E
	ConnectionRateExceeded      Reason = 0x9F
	MaximumConnectTime          Reason = 0xA0
	SubscriptionIDsNotSupported Reason = 0xA1
	WildcardsNotSupported       Reason = 0xA2
)

var reasonNames = map[Reason]string{
	Success:                     "success",
	GrantedQoS1:                 "granted QoS 1",
	GrantedQoS2:                 "granted QoS 2",
	DisconnectWithWill:          "disconnect with will",
	NoMatchingSubscribers:       "no matching subscribers",
	NoSubscriptionExisted:       "no subscription existed",
	ContinueAuthentication:      "continue authentication",
	Reauthenticate:              "reauthenticate",
	UnspecifiedError:            "unspecified error",
	MalformedPacket:             "malformed packet",
	ProtocolError:               "protocol error",
	ImplementationError:         "implementation error",
	UnsupportedVersion:          "unsupported version",
	ClientIDInvalid:             "client ID invalid",
	BadCredentials:              "bad credentials",
	NotAuthorized:               "not authorized",
	ServerUnavailable:           "server unavailable",
	ServerBusy:                  "server busy",
	Banned:                      "banned",
	ServerShuttingDown:          "server shutting down",
	BadAuthMethod:               "bad auth method",
	KeepAliveTimeout:            "keep alive timeout",
	SessionTakenOver:            "session taken over",
	TopicFilterInvalid:          "topic filter invalid",
	TopicNameInvalid:            "topic name invalid",
	PacketIDInUse:               "packet ID in use",
	PacketIDNotFound:            "packet ID not found",
	ReceiveMaximumExceeded:      "receive maximum exceeded",
	TopicAliasInvalid:           "topic alias invalid",
	PacketTooLarge:              "packet too large",
	MessageRateTooHigh:          "message rate too high",
	QuotaExceeded:               "quota exceeded",
	AdministrativeAction:        "administrative action",
	PayloadFormatInvalid:        "payload format invalid",
	RetainNotSupported:          "retain not supported",
	QoSNotSupported:             "QoS not supported",
	UseAnotherServer:            "use another server",
	ServerMoved:                 "server moved",
	SharedNotSupported:          "shared not supported",
	ConnectionRateExceeded:      "connection rate exceeded",
	MaximumConnectTime:          "maximum connect time",
	SubscriptionIDsNotSupported: "subscription IDs not supported",
	WildcardsNotSupported:       "wildcards not supported",
}

// String returns a few words, such as "not authorized".
func (r Reason) String() string {
	if name, ok := reasonNames[r]; ok {
		return name
	}
	return fmt.Sprintf("reason 0x%02X", byte(r))
}

// Failed reports whether the reason stands for an error.
func (r Reason) Failed() bool { return r >= UnspecifiedError }

// returnCodes has the reasons for the return codes 0 to 5 of a CONNACK in 3.1.1.
var returnCodes = []Reason{
	Success, UnsupportedVersion, ClientIDInvalid, ServerUnavailable, BadCredentials, NotAuthorized,
}

// returnCode returns the code that comes closest to the reason in a CONNACK of 3.1.1.
func (r Reason) returnCode() byte {
	if r == Banned || r == BadAuthMethod || r == TopicNameInvalid { // trying again won't help
		r = NotAuthorized
	}
	if !slices.Contains(returnCodes, r) {
		r = ServerUnavailable
	}
	return byte(slices.Index(returnCodes, r))
}

// Error is a failure with the reason that the peer should get.
type Error struct {
	Reason Reason
	Text   string
}

// Errorf returns an Error with a formatted text.
func Errorf(reason Reason, format string, args ...any) *Error {
	return &Error{reason, fmt.Sprintf(format, args...)}
}

// Error returns the text.
func (e *Error) Error() string { return e.Text }
