package wire

// HeaderFirstExchange holds the exchange that first routed a job, if Fencerider has since published
// the job through an exchange of its own.
const HeaderFirstExchange = "x-fencerider-exchange"

// HeaderCopies counts how often sidecars have republished a waiting job. It is text, because some
// consumers accept only headers that are strings.
const HeaderCopies = "x-fencerider-copies"

const (
	// ResendExchangePrefix starts the names of the exchanges that `dead-letters resend` declares.
	ResendExchangePrefix = "fencerider.resend."
	// RepublishExchangePrefix starts the name of the fanout exchange through which sidecars republish
	// a queue's waiting jobs. The queue's name follows, and isn't hashed, so that a permission can
	// cover only one team's queues.
	RepublishExchangePrefix = "fencerider.republish."
)

// WithExchange returns a copy of a delivery frame with its exchange replaced. The frame must already
// have been validated by [ParseDelivery], and the name must fit in a short string.
func WithExchange(f Frame, exchange string) Frame {
	p := f.Payload()
	r := &reader{b: p}
	r.u32()
	if f.Method() == BasicDeliver {
		r.short()
	}
	r.u64()
	r.u8()
	head := p[:len(p)-len(r.b)]
	r.short()
	return AppendFrame(nil, FrameMethod, f.Channel(), head, AppendShort(nil, exchange), r.b)
}
