package rabbit

import (
	"github.com/starintel/fencerider/fence/runs"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// shown returns what a message shows of the job that it belongs to.
func shown(exchange, routingKey string, props *wire.Properties, body []byte) runs.Message {
	m := runs.Message{Exchange: exchange, RoutingKey: routingKey, Header: session.Headers(props), Body: body}
	m.ReplyTo, _ = props.ReplyTo()
	m.CorrelationID, _ = props.CorrelationID()
	m.MessageID, _ = props.MessageID()
	return m
}

// shownOf is shown for a worker's message.
func shownOf(p *settle.Message) runs.Message { return shown(p.Exchange, p.RoutingKey, p.Props, p.Body) }
