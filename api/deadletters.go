package api

// A dead letter is the copy of a message on which a group has given up. A member asks for one by committing that
// message with the field Failure, and the node adds these headers. They let operators see why the message failed, and
// let a retry restore its topic and seq.

// The headers with which a dead letter begins, in this order. The last two are about the original message.
const (
	HeaderError = "chorale-error"
	HeaderGroup = "chorale-group"
	HeaderTopic = "chorale-topic"
	HeaderSeq   = "chorale-seq"
)

// MaxLetterReasonBytes is how much of Message.Failure a dead letter keeps.
const MaxLetterReasonBytes = 1000
