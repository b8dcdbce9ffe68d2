package rabbitmq

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// policyOf returns a policy for all queues whose names begin with jobs.
func policyOf(t *testing.T, name string, priority int, keys string) policy {
	t.Helper()
	o := policy{Name: name, Pattern: "^jobs", ApplyTo: "queues", Priority: priority}
	require.NoError(t, json.Unmarshal([]byte(keys), &o.Keys))
	return o
}

func TestPolicyAppliesAsInRabbitMQ(t *testing.T) {
	low := policyOf(t, "low", 0, `{"message-ttl": 1}`)
	high := func(keys string, change func(*policy)) policy {
		o := policyOf(t, "high", 1, keys)
		if change != nil {
			change(&o)
		}
		return o
	}
	for name, c := range map[string]struct {
		high      policy
		queueType string
		want      []string
	}{
		"the higher priority":       {high(`{}`, nil), "quorum", []string{"high"}},
		"another pattern":           {high(`{}`, func(o *policy) { o.Pattern = "^mail" }), "quorum", []string{"low"}},
		"for another type":          {high(`{}`, func(o *policy) { o.ApplyTo = "classic_queues" }), "quorum", []string{"low"}},
		"for exchanges":             {high(`{}`, func(o *policy) { o.ApplyTo = "exchanges" }), "classic", []string{"low"}},
		"ha-mode, quorum":           {high(`{"ha-mode": "all"}`, nil), "quorum", []string{"low"}},
		"ha-mode, classic":          {high(`{"ha-mode": "all"}`, nil), "classic", []string{"high"}},
		"a delivery limit, classic": {high(`{"delivery-limit": 1}`, nil), "classic", []string{"low"}},
		"equal priorities":          {high(`{}`, func(o *policy) { o.Priority = 0 }), "quorum", []string{"high", "low"}},
		"a pattern of PCRE":         {high(`{}`, func(o *policy) { o.Pattern = `\h` }), "quorum", []string{"high", "low"}},
	} {
		found := Policies{version: "3.13.7"}.candidatesFor([]policy{low, c.high}, "jobs.dead", c.queueType)

		var names []string
		for _, o := range found.all {
			names = append(names, o.Name)
		}
		assert.Equal(t, c.want, names, name)
	}
}

func TestLowerOfTwoLimitsApplies(t *testing.T) {
	s := Policies{
		users:     []policy{policyOf(t, "user", 0, `{"dead-letter-exchange": "x", "max-length": 5, "message-ttl": 9, "delivery-limit": -1}`)},
		operators: []policy{policyOf(t, "operator", 0, `{"max-length": 7, "message-ttl": 3, "delivery-limit": 4, "expires": 8}`)},
	}

	keys, operator := s.Effective("jobs", "quorum")

	assert.JSONEq(t, `{"dead-letter-exchange": "x", "max-length": 5, "message-ttl": 3, "delivery-limit": 4, "expires": 8}`, table(keys).String())
	assert.Equal(t, "operator", operator)
}

func TestEqualPoliciesHaveEqualTextsHoweverTheyAreEscaped(t *testing.T) {
	ofGo := table{"a": []byte(`"/\u001f"`), "b": []byte(`9007199254740993`)}
	ofRabbitMQ := table{"a": []byte(`"\/\u001F"`), "b": []byte(`9007199254740993`)}

	assert.Equal(t, ofGo.String(), ofRabbitMQ.String())
	assert.Contains(t, ofGo.String(), "9007199254740993")
}
