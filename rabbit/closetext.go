package rabbit

import (
	"slices"
	"strconv"
	"strings"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// refusedBy returns a predicate that matches the messages which could have caused the broker's
// channel.close, or nil if the close doesn't point to any message. A channel.close carries no
// sequence number, so refusedBy parses the reply text. It recognizes the texts of RabbitMQ 3.10 to
// 4.3.
func refusedBy(cl wire.Close) func(m *settle.Message) bool {
	_, text, ok := strings.Cut(cl.Text, " - ")
	if !ok {
		return nil
	}
	names := func(before string) func(m *settle.Message) bool {
		return func(m *settle.Message) bool { return strings.HasPrefix(text, before+exchangeText(m)) }
	}
	if _, after, ok := strings.Cut(text, "access to "); ok && cl.Code == amqp091.AccessRefused {
		// Newer RabbitMQ versions prefix the kind of access ("write access to ..."), so skip it.
		text = after
		if strings.HasPrefix(text, "topic '") {
			return func(m *settle.Message) bool {
				keys, _ := ccRoutingKeys(m)
				refused := func(key string) bool { return strings.HasPrefix(text, "topic '"+key+"' in "+exchangeText(m)) }
				return slices.ContainsFunc(append(keys, m.RoutingKey), refused)
			}
		}
		return names("")
	}
	switch {
	case strings.HasPrefix(text, "no exchange '"):
		return names("no ")
	case strings.HasPrefix(text, "cannot publish to internal exchange '"):
		return names("cannot publish to internal ")
	case strings.HasPrefix(text, "message size "):
		return func(m *settle.Message) bool {
			return strings.HasPrefix(text, "message size "+strconv.Itoa(len(m.Body))+" is larger than ")
		}
	case strings.HasPrefix(text, "invalid expiration '"):
		return func(m *settle.Message) bool {
			v, ok := m.Props.Expiration()
			return ok && strings.HasPrefix(text, "invalid expiration '"+v+"'")
		}
	case strings.HasPrefix(text, "user_id property set to '"):
		return func(m *settle.Message) bool {
			v, ok := m.Props.UserID()
			return ok && strings.HasPrefix(text, "user_id property set to '"+v+"'")
		}
	}
	return nil
}

// exchangeText formats a message's exchange as it appears in RabbitMQ's error texts.
func exchangeText(m *settle.Message) string {
	if m.Exchange == "" {
		return "exchange 'amq.default'"
	}
	return "exchange '" + m.Exchange + "'"
}

// refusedMessages adapts refusedBy to fenced messages, whose exchange and properties it decodes
// from the commit's payload.
func refusedMessages(cl wire.Close) func(*session.Message) bool {
	is := refusedBy(cl)
	if is == nil {
		return nil
	}
	return func(m *session.Message) bool {
		_, p, err := settle.DecodePayload(m.Accepted.Commit.Effect)
		return err == nil && is(p)
	}
}
