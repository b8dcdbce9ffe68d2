package rabbitmq

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRequeuesNeedHighDeliveryLimitWhicheverPolicyApplies(t *testing.T) {
	const high, low, unlimited = `{"delivery-limit": 1000000}`, `{"delivery-limit": 999999}`, `{"delivery-limit": -1}`
	of := func(keys ...string) (all []policy) {
		for _, each := range keys {
			all = append(all, policyOf(t, each, 0, each))
		}
		return all
	}
	for name, c := range map[string]struct {
		argument string
		policies Policies
		want     string
	}{
		"an argument":              {"1000000", Policies{}, ""},
		"a policy":                 {"", Policies{users: of(high)}, ""},
		"an operator policy":       {"", Policies{operators: of(high)}, ""},
		"none":                     {"", Policies{}, "is not set"},
		"unlimited":                {"-1", Policies{users: of(high)}, "is -1"},
		"unlimited on RabbitMQ 3":  {"-1", Policies{version: "3.13.7", users: of(high)}, "is -1"},
		"unlimited on RabbitMQ 4":  {"-1", Policies{version: "4.2.5"}, "is -1"},
		"a policy overrides -1":    {"-1", Policies{version: "4.2.5", users: of(high)}, ""},
		"an argument overrides -1": {"1000000", Policies{version: "4.2.5", users: of(unlimited)}, ""},
		"a tie with -1":            {"", Policies{version: "4.2.5", users: of(high, unlimited)}, "is -1"},
		"a lower operator policy":  {"1000000", Policies{operators: of(low)}, "is 999999"},
		"a tie with a lower one":   {"", Policies{users: of(high, low)}, "is 999999"},
		"a tie with none":          {"", Policies{users: of(high, `{}`)}, "is not set"},
		"a skipped policy":         {"", Policies{users: of(`{"delivery-limit": 1000000, "ha-mode": "all"}`)}, "is not set"},
		"delayed retries":          {"1000000", Policies{users: of(`{"delayed-retry-type": "all"}`)}, "delays requeued messages"},
	} {
		q := Queue{resource: resource{Name: "jobs.dead", Type: "quorum", Arguments: table{}}}
		if c.argument != "" {
			q.Arguments["x-delivery-limit"] = []byte(c.argument)
		}

		err := c.policies.settingsOf(q).checkRequeueSafe(q.Name)

		if c.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, c.want, name)
		}
	}
}

func TestConsumerLivenessIsUnknownWithoutStatistics(t *testing.T) {
	for answer, want := range map[string][2]bool{
		`{"consumer_details": []}`:                {false, false},
		`{"messages": 5}`:                         {false, false},
		`{"messages": 5, "consumer_details": []}`: {false, true},
		`{"messages": 5, "consumer_details": [{"activity_status": "suspected_down"}]}`: {false, true},
		`{"consumer_details": [{"activity_status": "up"}]}`:                            {true, true},
	} {
		var q Queue
		require.NoError(t, json.Unmarshal([]byte(answer), &q))

		has, isKnown := q.HasLiveConsumer()

		assert.Equal(t, want, [2]bool{has, isKnown}, answer)
	}
}
