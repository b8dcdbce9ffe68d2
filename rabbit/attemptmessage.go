package rabbit

import (
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/rabbit/dispatch"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// attemptMessage extracts the message fields that package runs uses to match a message to a job
// attempt.
func attemptMessage(exchange, routingKey string, props *wire.Properties, body []byte) runs.Message {
	m := runs.Message{Exchange: exchange, RoutingKey: routingKey, Header: dispatch.Headers(props), Body: body}
	m.ReplyTo, _ = props.ReplyTo()
	m.CorrelationID, _ = props.CorrelationID()
	m.MessageID, _ = props.MessageID()
	m.Type, _ = props.Type()
	m.AppID, _ = props.AppID()
	return m
}

// attemptMessageOf calls attemptMessage for a message that the worker has published, and adds the
// lease ID from the message's header.
func attemptMessageOf(p *settle.Message) runs.Message {
	m := attemptMessage(p.Exchange, p.RoutingKey, p.Props, p.Body)
	m.LeaseID = directivesOf(p).lease
	return m
}
