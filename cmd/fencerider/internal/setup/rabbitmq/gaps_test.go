package rabbitmq

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/couch/client"
)

// configuredDefinitions returns the definitions of a broker on which `dead-letters keep jobs` has run.
func configuredDefinitions(t *testing.T) *Definitions {
	t.Helper()
	p, err := (&plan{existing: &Definitions{}, vhost: "/"}).complete(Spec{VHost: "/", JobQueues: []string{"jobs"}})
	require.NoError(t, err)
	p.added.VHosts = []resource{{Name: "/"}}
	p.added.Queues = append(p.added.Queues, resource{VHost: "/", Name: "jobs", Arguments: table{}})
	return &p.added
}

// exporting returns a broker whose management API has some definitions, and refuses changes.
func exporting(t *testing.T, d *Definitions) Broker {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "GET /api/definitions", r.Method+" "+r.URL.Path)
		assert.NoError(t, json.NewEncoder(w).Encode(d))
	}))
	t.Cleanup(server.Close)
	at, err := url.Parse(server.URL)
	require.NoError(t, err)
	api := client.New(at, client.Options{})
	t.Cleanup(api.Close)
	return Broker{Admin: Management{API: api}, Log: change.Log{Out: io.Discard}}
}

func TestCheckPassesOnlyIfRejectedJobIsDeadLettered(t *testing.T) {
	const ofJobs = 1 // the index of the queue and its policy
	for name, c := range map[string]struct {
		change func(*Definitions)
		want   string
	}{
		"as keep leaves it":          {func(*Definitions) {}, ""},
		"a provider has added a key": {func(d *Definitions) { d.Policies[ofJobs].Keys["queue-version"] = []byte("2") }, ""},
		"no policy":                  {func(d *Definitions) { d.Policies = d.Policies[:ofJobs] }, "dead-lettering is not fully configured"},
		"no binding":                 {func(d *Definitions) { d.Bindings = nil }, "dead-lettering is not fully configured"},
		"no queue":                   {func(d *Definitions) { d.Queues = d.Queues[:ofJobs] }, "there is no queue jobs in virtual host /"},
		"a key that disables the policy": {
			func(d *Definitions) { d.Policies[ofJobs].Keys["delivery-limit"] = []byte("2") }, "does not apply to this queue",
		},
		"the user's exchange": {
			func(d *Definitions) { d.Queues[ofJobs].Arguments["x-dead-letter-exchange"] = []byte(`"retry"`) }, "its own dead-letter exchange",
		},
		"a TTL below an operator policy that RabbitMQ skips": {func(d *Definitions) {
			d.Parameters = []parameter{
				{"/", "operator_policy", "ttl", []byte(`{"pattern": "dead", "apply-to": "queues", "definition": {"message-ttl": 1000}}`)},
				{"/", "operator_policy", "ha", []byte(`{"pattern": "", "apply-to": "queues", "priority": 1, "definition": {"ha-mode": "all"}}`)},
			}
		}, "an operator policy can delete dead-lettered messages"},
		"an operator policy with a TTL": {func(d *Definitions) {
			value := `{"pattern": "dead", "apply-to": "queues", "definition": {"message-ttl": 1000}}`
			d.Parameters = []parameter{{VHost: "/", Component: "operator_policy", Name: "ttl", Value: []byte(value)}}
		}, "an operator policy can delete dead-lettered messages"},
	} {
		definitions := configuredDefinitions(t)
		c.change(definitions)

		_, err := exporting(t, definitions).CheckDeadLetters(t.Context(), "/", "jobs")

		if c.want == "" {
			assert.NoError(t, err, name)
		} else {
			assert.ErrorContains(t, err, c.want, name)
		}
	}
}
