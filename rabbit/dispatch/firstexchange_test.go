package dispatch

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

func TestFirstExchangeIsRestored(t *testing.T) {
	const resend, republish = wire.ResendExchangePrefix + "1f", wire.RepublishExchangePrefix + "jobs"
	first := text(wire.HeaderFirstExchange, "orders")
	for name, c := range map[string]struct {
		through string
		headers []byte
		want    string
	}{
		"resent":                    {resend, first, "orders"},
		"republished":               {republish, first, "orders"},
		"from the default exchange": {republish, text(wire.HeaderFirstExchange, ""), ""},
		"copied by a worker":        {"", first, ""},
		"another queue's exchange":  {republish + "2", first, republish + "2"},
		"no header":                 {resend, nil, resend},
		"repeated header":           {resend, slices.Concat(first, first), resend},
		"a number":                  {resend, wire.AppendIntField(nil, wire.HeaderFirstExchange, 1), resend},
		"too long":                  {resend, text(wire.HeaderFirstExchange, strings.Repeat("x", 256)), resend},
	} {
		t.Run(name, func(t *testing.T) {
			o := consuming(t, "jobs", consumerPrefetch(1))
			o.deliverMessage(message{name: "a1", exchange: &c.through, headers: c.headers})
			o.grant("a1")

			require.Equal(t, c.want, o.resolved.Exchange, "what the policy sees")
			require.Equal(t, c.want, o.delivery.Exchange, "what the worker sees")
			require.Equal(t, "a1", o.delivery.RoutingKey)
		})
	}
}
