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

// refusalText returns the reply text of a refusal. It begins with the error class that the broker would use, and with the
// stable code, so that a program can parse it. It ends with the correlation id, which finds the refusal in the log.
func refusalText(class string, e *leaseclient.Error, correlation string) string {
	text, id := class+" - "+string(e.Code)+": "+e.Public(), " ("+correlation+")"
	if len(text)+len(id) > maxReplyText {
		text = strings.ToValidUTF8(text[:maxReplyText-len(id)], "")
	}
	return text + id
}

// refusalFields are the fields of a log line about a refusal.
func refusalFields(e *leaseclient.Error, correlation string) []zap.Field {
	return []zap.Field{zap.String("code", string(e.Code)), zap.String("correlation_id", correlation), zap.NamedError("cause", e)}
}

// refusalOf returns the result of a refused command. kind describes the command.
func refusalOf(kind string, err error) fence.WriteResult {
	v := fence.ResultOf(err)
	v.Acknowledgement = strings.Contains(kind, "acknowledgement")
	return v
}

// recordRefusal records a refusal in the metrics, the audit trail and the log, and returns the text for the worker. kind and
// subject describe the refused command in the log line.
func (t *connParams) recordRefusal(kind, class string, err error, subject ...zap.Field) string {
	err = fence.Correlate(err)
	t.opts.OnResult(refusalOf(kind, err))
	e, id := leaseclient.AsError(err), fence.CorrelationOf(err)
	t.log.Info("refused "+kind, append(refusalFields(e, id), subject...)...)
	return refusalText(class, e, id)
}

// logRefusedCommand logs that the sidecar closes a channel because of a command that RabbitMQ would
// accept, and returns the text for the worker. The log line matters because many workers swallow the
// error. The logger limits the rate of each message, so kind must be a constant.
func (t *connParams) logRefusedCommand(kind, class, cause string, subject ...zap.Field) string {
	t.log.Warn("refused "+kind+" and closed its channel", append(subject,
		zap.String("cause", cause), zap.String("do", "see docs/errors.md#commands-that-the-sidecar-refuses"))...)
	return class + " - " + string(leaseclient.CodeUnsupported) + ": " + cause
}

// recordRefusedPublish records the refusal of one message, and returns the text for the worker.
func (t *connParams) recordRefusedPublish(p *settle.Message, err error) string {
	return t.recordRefusal("a publish", "ACCESS_REFUSED", err, zap.String("exchange", p.Exchange), zap.String("routing_key", p.RoutingKey))
}

// misreadsReturns reports whether a client library mishandles basic.return followed by basic.nack. aiormq, which aio-pika
// uses, reports success. The other libraries also fail the next publish. PHP's extension does so unless the program has a
// callback for returns, which it needs only for mandatory messages.
func misreadsReturns(product string, mandatory bool) bool {
	if product == "php-amqp extension" {
		return !mandatory
	}
	return product == "aiormq" || product == "AMQPStorm" || product == "rabbitpy"
}

// refuseConfirm reports the refusal of a publish in confirm mode, and returns the frames for the
// worker in the form that its client understands.
func (t *connParams) refuseConfirm(channel uint16, p *settle.Message, tag uint64, err error) []byte {
	text := t.recordRefusedPublish(p, err)
	form := t.opts.Policy().Refusal()
	if form == policy.RefusalNack || form == policy.RefusalAuto && misreadsReturns(t.product, p.Mandatory) {
		return wire.AppendNack(nil, channel, tag)
	}
	return returnAndNack(channel, p, tag, text, t.frameMax)
}

// returnAndNack returns the frames that refuse one publish in confirm mode: a basic.return with the reason, and a
// basic.nack. Both go to the worker in one write, because clients attribute a later nack to another message.
func returnAndNack(channel uint16, p *settle.Message, tag uint64, text string, frameMax int) []byte {
	props := p.Raw
	if len(props)+wire.HeaderSize+wire.Overhead > frameMax {
		// The worker has sent a larger frame than it agreed on, and may not accept one of that size.
		props = p.Props.Rewrite(func(string) bool { return true }, nil, "")
	}
	out := wire.Return{Code: amqp091.AccessRefused, Text: text, Exchange: p.Exchange, RoutingKey: p.RoutingKey}.Append(nil, channel)
	out = wire.Header{BodySize: uint64(len(p.Body)), Properties: props}.Append(out, channel)
	out = wire.AppendBody(out, channel, p.Body, frameMax)
	return wire.AppendNack(out, channel, tag)
}

// recordRefusedTx reports the refusal of a transaction, and returns the text for the worker. The channel
// is closed with it, so that the broker rolls its part of the transaction back.
func (t *connParams) recordRefusedTx(err error) string {
	return t.recordRefusal("a transaction", "PRECONDITION_FAILED", err)
}

// recordWouldRefuse records in the metrics, the audit trail and the log that observe mode forwards a command that the fence would
// refuse.
func (t *connParams) recordWouldRefuse(kind string, err error, subject ...zap.Field) {
	err = fence.Correlate(err)
	v := refusalOf(kind, err)
	v.Observed = true
	t.opts.OnResult(v)
	if target := v.Ref.Identity.TargetID; target != "" {
		subject = append(subject, zap.String("target_id", target))
	}
	t.log.Warn("observe mode: this "+kind+" would be refused and passes",
		append(refusalFields(leaseclient.AsError(err), v.Correlation), subject...)...)
}
