package couch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

func TestPostedLocalDocumentPassesWithItsRevision(t *testing.T) {
	t.Parallel()
	const text = `{version: 2, couch: {rules: [{database: "*", lease: in_hand}], open: [{database: "*", endpoints: [_local]}]},
  defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n},
  rabbit: {acks: [{queue: jobs, identity: {target_id: "{body}"}, acquire: on_delivery}]}}`
	p, err := policy.Parse([]byte(text), policy.ParseOptions{})
	require.NoError(t, err)
	s := newSetup(t, func(o *Options) { o.Policy = func() *policy.Policy { return p } })

	s.must(s.via("POST", "", `{"_id":"_local/position","seq":1}`), 201)
	s.must(s.via("POST", "", `{"_id":"_local/position","_rev":"0-1","seq":2}`), 201)
}
