package doctor

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMaxRequeuesNeedsDeadLetterQueue(t *testing.T) {
	const (
		toDead     = `{"name":"jobs.a","arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"kept"}}`
		toFanout   = `{"name":"jobs.a","effective_policy_definition":{"dead-letter-exchange":"fan"}}`
		kept       = `{"name":"kept"}`
		itsBinding = `{"source":"fan","destination":"kept","destination_type":"queue"}`
	)
	limited := jobsWith(t, ", per_target: one, max_requeues: 3")
	for name, c := range map[string]struct {
		queues, bindings string
		want             State
	}{
		"no dead-letter exchange": {`{"name":"jobs.a"}`, "", Failed},
		"a queue of dead letters": {toDead + "," + kept, "", OK},
		"that queue is missing":   {toDead, "", NotChecked},
		"a bound exchange":        {toFanout + "," + kept, itsBinding, OK},
		"an unbound exchange":     {toFanout + "," + kept, "", NotChecked},
		"no queue of jobs yet":    {kept, "", NotChecked},
		"an unreadable list":      {"?", "", NotChecked},
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			list := c.queues
			if strings.Contains(r.URL.Path, "bindings") {
				list = c.bindings
			}
			_, _ = fmt.Fprintf(w, "[%s]", list)
		}))
		t.Cleanup(api.Close)
		management, err := url.Parse(api.URL)
		require.NoError(t, err)

		found := checkDeadLetters(t.Context(), Options{AMQP: &url.URL{}, Management: management, Policy: limited})

		require.NotEmpty(t, found, name)
		assert.Equal(t, c.want, found[0].State, name)
		assert.Contains(t, found[0].Check+found[0].Found, "max_requeues", name)
	}
}

func TestMaxRequeuesIsNotCheckedWithoutTheManagementAPI(t *testing.T) {
	limited := checkDeadLetters(t.Context(), Options{AMQP: &url.URL{}, Policy: jobsWith(t, ", per_target: one, max_requeues: 3")})
	plain := checkDeadLetters(t.Context(), Options{AMQP: &url.URL{}, Policy: jobsWith(t, "")})

	require.Len(t, limited, 1)
	assert.Equal(t, NotChecked, limited[0].State)
	assert.Empty(t, plain)
}
