package policy

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const borrowing = `version: 2
unleased_writes: pass
couch:
  rules:
    - {database: db, identity: {target_id: "{doc.t}"}, adopt: {lease_id: "{doc.l}", fencing_token: "{doc.n}"}}
rabbit:
  acks:
    - {queue: q, identity: {target_id: "{body.t}"}, acquire: on_delivery, execution_id: "{body.e}", trace_id: "{header.trace}"}
  rules:
    - {exchange: x, routing_key: plain, identity: {target_id: "{body.t}"}}
    - {exchange: x, identity: {target_id: "{body.t}"}, adopt: {lease_id: "{body.l}", fencing_token: "{body.n}"}}
`

func borrowingPolicy(t *testing.T) *Policy {
	t.Helper()
	p, err := Parse([]byte(borrowing), ParseOptions{})
	require.NoError(t, err)
	return p
}

func TestWriteBorrowsOnlyALeaseThatItNamesInFull(t *testing.T) {
	p := borrowingPolicy(t)
	for body, want := range map[string]MessageLease{
		`{"t":"a","l":"01K","n":7}`:   {LeaseID: "01K", Token: 7},
		`{"t":"a","l":"01K","n":"7"}`: {LeaseID: "01K", Token: 7},
		`{"t":"a","l":"01K"}`:         {},
		`{"t":"a","l":"01K","n":0}`:   {},
		`{"t":"a","l":"a b","n":7}`:   {},
	} {
		document, err := p.ResolveDocument(DocumentWrite{Database: "db", ID: "id", Doc: []byte(body), Sent: []byte(body)})
		require.NoError(t, err)
		message, err := p.ResolvePublish(Publish{Exchange: "x", Body: []byte(body)})
		require.NoError(t, err)

		for _, d := range []Decision{document, message} {
			assert.Equal(t, want, d.MessageLease, body)
			assert.Equal(t, want.Token != 0, d.Borrows(), body)
			assert.Equal(t, d.Borrows(), d.OnWrite, body)
		}
	}
}

func TestStoredDocumentNamesNoLease(t *testing.T) {
	d, err := borrowingPolicy(t).ResolveDocument(DocumentWrite{Database: "db", ID: "id", Doc: []byte(`{"t":"a","l":"01K","n":7}`)})

	require.NoError(t, err)
	assert.Equal(t, "a", d.Identity.TargetID)
	assert.False(t, d.Borrows())
}

func TestAllRoutingKeysOfAMessageBorrowOrNone(t *testing.T) {
	m := Publish{Exchange: "x", RoutingKey: "plain", MoreKeys: []string{"other"}, Body: []byte(`{"t":"a","l":"01K","n":7}`)}

	d, err := borrowingPolicy(t).ResolvePublish(m)

	require.NoError(t, err)
	assert.Equal(t, Deny, d.Verdict)
}

func TestRulesWithAdopt(t *testing.T) {
	assert.Equal(t, []string{"couch.rules[0]", "rabbit.rules[1]"}, borrowingPolicy(t).RulesWithAdopt())
}

func TestJobGivesItsLeaseTheIDsOfItsDispatch(t *testing.T) {
	p := borrowingPolicy(t)
	for execution, want := range map[string]string{
		`"target-execution:0A"`: "target-execution:0A",
		`17`:                    "17",
		`"a b"`:                 "sha1:7dbde93504122a707f849f2c12bdd9de71b41929",
		`""`:                    "",
		`null`:                  "",
		`{}`:                    "",
	} {
		d, err := p.ResolveAck(Delivery{
			Queue: "q", Body: fmt.Appendf(nil, `{"t":"a","e":%s}`, execution),
			Header: func(string) Value { return Value{Kind: Text, Text: "01K"} },
		})

		require.NoError(t, err)
		assert.Equal(t, DispatchIDs{Execution: want, Trace: "01K"}, d.Dispatch, execution)
	}
}

func TestKeysAboutStarIntelAreRefusedWhereTheyMeanNothing(t *testing.T) {
	const adopt = `adopt: {lease_id: "{header.l}", fencing_token: "{header.n}"}`
	for file, want := range map[string]string{
		`couch: {rules: [{database: db, fence: off, ` + adopt + `}]}`:                                           "adopt: can only be used in a rule with a key, or with an identity that doesn't use {in_hand}",
		`couch: {rules: [{database: db, lease: in_hand, ` + adopt + `}]}`:                                       "adopt: can only be used in a rule with a key, or with an identity that doesn't use {in_hand}",
		`rabbit: {rules: [{exchange: x, identity: {target_id: a, actor_name: "{in_hand}"}, ` + adopt + `}]}`:    "adopt: can only be used in a rule with a key, or with an identity that doesn't use {in_hand}",
		`rabbit: {acks: [{queue: q, identity: {target_id: a}, trace_id: "{header.t}"}]}`:                        "trace_id: can only be used in a rule with acquire: on_delivery",
		`rabbit: {acks: [{queue: q, identity: {target_id: a}, acquire: on_delivery, execution_id: "{doc.e}"}]}`: "execution_id: ",
	} {
		_, err := Parse([]byte("version: 2\n"+file), ParseOptions{})

		assert.ErrorContains(t, err, want, file)
	}
}
