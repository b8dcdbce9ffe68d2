package rabbit

import (
	"strings"

	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// maxReplyText is the maximum length of an AMQP short string.
const maxReplyText = 255

// refusalText returns the AMQP reply text for a refusal. The text starts with the error class that
// the broker would use and a stable error code, so that programs can parse it. It ends with the
// correlation ID, for finding the refusal in the log.
func refusalText(class string, e *leaseclient.Error, correlation string) string {
	text, id := class+" - "+string(e.Code)+": "+e.Public(), " ("+correlation+")"
	if len(text)+len(id) > maxReplyText {
		text = strings.ToValidUTF8(text[:maxReplyText-len(id)], "")
	}
	return text + id
}

// refusalFields returns the log fields that describe a refusal.
func refusalFields(e *leaseclient.Error, correlation string) []zap.Field {
	return []zap.Field{zap.String("code", string(e.Code)), zap.String("correlation_id", correlation), zap.NamedError("cause", e)}
}

// refusalOf returns the [fence.WriteResult] for a refused command. The result counts as an
// acknowledgement if kind contains the word "acknowledgement".
func refusalOf(kind string, err error) fence.WriteResult {
	v := fence.ResultOf(err)
	v.Acknowledgement = strings.Contains(kind, "acknowledgement")
	return v
}

// recordRefusal records a refusal in the metrics, the audit log and the log, and returns the reply
// text for the worker. kind and subject describe the refused command in the log line.
func (t *connParams) recordRefusal(kind, class string, err error, subject ...zap.Field) string {
	err = fence.Correlate(err)
	t.opts.OnResult(refusalOf(kind, err))
	e, id := leaseclient.AsError(err), fence.CorrelationOf(err)
	t.log.Info("refused "+kind, append(refusalFields(e, id), subject...)...)
	return refusalText(class, e, id)
}

// logRefusedCommand logs that the sidecar is closing a channel because of a command that RabbitMQ
// itself would accept, and returns the reply text for the worker. The log line matters because many
// workers swallow the error. kind must be a constant, because the logger rate-limits by message
// text.
func (t *connParams) logRefusedCommand(kind, class, cause string, subject ...zap.Field) string {
	t.log.Warn("refused "+kind+" and closed its channel", append(subject,
		zap.String("cause", cause), zap.String("do", "see docs/errors.md#commands-that-the-sidecar-refuses"))...)
	return class + " - " + string(leaseclient.CodeUnsupported) + ": " + cause
}

// recordRefusedPublish records the refusal of one message, and returns the reply text for the
// worker.
func (t *connParams) recordRefusedPublish(p *settle.Message, err error) string {
	return t.recordRefusal("a publish", "ACCESS_REFUSED", err, zap.String("exchange", p.Exchange), zap.String("routing_key", p.RoutingKey))
}

// misreadsReturns reports whether a client library mishandles a basic.return followed by a
// basic.nack. aiormq, which aio-pika uses, reports success. AMQPStorm and rabbitpy also fail the
// next publish. So does PHP's amqp extension, unless the program has a callback for returns, which
// it normally has only for mandatory messages.
func misreadsReturns(product string, mandatory bool) bool {
	if product == "php-amqp extension" {
		return !mandatory
	}
	return product == "aiormq" || product == "AMQPStorm" || product == "rabbitpy"
}

// refuseConfirm records the refusal of a publish in confirm mode, and returns the frames that
// report it to the worker, in a form that the worker's client library understands.
func (t *connParams) refuseConfirm(channel uint16, p *settle.Message, tag uint64, err error) []byte {
	text := t.recordRefusedPublish(p, err)
	form := t.opts.Policy().Refusal()
	if form == policy.RefusalNack || form == policy.RefusalAuto && misreadsReturns(t.product, p.Mandatory) {
		return wire.AppendNack(nil, channel, tag)
	}
	return returnAndNack(channel, p, tag, text, t.frameMax)
}

// returnAndNack returns the frames that refuse one publish in confirm mode: a basic.return with the
// reason, followed by a basic.nack. They must reach the worker in one write, because clients
// attribute a delayed nack to a different message.
func returnAndNack(channel uint16, p *settle.Message, tag uint64, text string, frameMax int) []byte {
	props := p.Raw
	if len(props)+wire.HeaderSize+wire.Overhead > frameMax {
		// The worker sent a larger frame than it negotiated, and may reject a frame of that size,
		// so return the message without its headers.
		props = p.Props.Rewrite(func(string) bool { return true }, nil, "")
	}
	out := wire.Return{Code: amqp091.AccessRefused, Text: text, Exchange: p.Exchange, RoutingKey: p.RoutingKey}.Append(nil, channel)
	out = wire.Header{BodySize: uint64(len(p.Body)), Properties: props}.Append(out, channel)
	out = wire.AppendBody(out, channel, p.Body, frameMax)
	return wire.AppendNack(out, channel, tag)
}

// recordRefusedTx records the refusal of a transaction, and returns the reply text for the worker.
// The caller closes the channel with this text, which makes the broker roll back its part of the
// transaction.
func (t *connParams) recordRefusedTx(err error) string {
	return t.recordRefusal("a transaction", "PRECONDITION_FAILED", err)
}

// recordWouldRefuse is called in observe mode for a command that is forwarded, but that the sidecar
// would otherwise refuse. It records that in the metrics, the audit log and the log.
func (t *connParams) recordWouldRefuse(kind string, err error, subject ...zap.Field) {
	err = fence.Correlate(err)
	v := refusalOf(kind, err)
	v.Observed = true
	t.opts.OnResult(v)
	if key := v.Ref.Identity.TargetID; key != "" {
		subject = append(subject, zap.String("target_id", key))
	}
	t.log.Warn("observe mode: allowed this "+kind+", which would be refused with fencing enabled",
		append(refusalFields(leaseclient.AsError(err), v.Correlation), subject...)...)
}
