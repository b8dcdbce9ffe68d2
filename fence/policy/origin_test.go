package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOrderedOriginsNeedAQueueThatGivesThem(t *testing.T) {
	const withJob, needsQueue = "retry_and_reply: with_job", "requires a rule in rabbit.acks"
	for _, c := range []struct{ queue, rule, problem string }{
		{withJob, `identity: {target_id: "{doc.id}"}, origin: ordered`, ""},
		{withJob, `lease: in_hand, origin: ordered`, ""},
		{withJob + ", per_target: many", `lease: in_hand, origin: ordered`, needsQueue},
		{"per_target: one", `lease: in_hand, origin: ordered`, needsQueue},
		{withJob, `fence: off, origin: ordered`, "can't be ordered in a rule with fence: off"},
		{withJob, `lease: in_hand, origin: latest`, "must be ignore or ordered"},
	} {
		p, err := Parse([]byte(`version: 2
couch: {rules: [{database: results, `+c.rule+`}, {database: others, lease: in_hand, origin: ignore}]}
rabbit: {acks: [{queue: results, identity: {target_id: "{body.id}"}, acquire: on_delivery, `+c.queue+`}]}`), ParseOptions{})

		if c.problem != "" {
			assert.ErrorContains(t, err, c.problem, c)
			continue
		}
		require.NoError(t, err, c)
		for database, want := range map[string]bool{"results": true, "others": false} {
			d, err := p.ResolveDocument(DocumentWrite{Database: database, ID: "a", Doc: []byte(`{"id":"a"}`)})
			require.NoError(t, err)
			assert.Equal(t, want, d.Ordered, c)
		}
	}
}
