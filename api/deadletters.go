package api

// The headers with which a dead letter begins, in this order. The last two are about the original message.
const (
	HeaderError = "chorale-error"
	HeaderGroup = "chorale-group"
	HeaderTopic = "chorale-topic"
	HeaderSeq   = "chorale-seq"
)

// MaxLetterReasonBytes is how much of Message.Failure a dead letter keeps.
const MaxLetterReasonBytes = 1000
