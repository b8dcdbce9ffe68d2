package policy

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

const withDefaults = "version: 2\ndefaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}\n"

func TestParseRefusesWhatNeverMatches(t *testing.T) {
	target := func(s string) string { return `couch: {rules: [{database: d, identity: {target_id: "` + s + `"}}]}` }
	for text, want := range map[string]string{
		target("${doc.id}"): "${...}", target("${any:doc.id}"): "${...}",
		target("pages/{doc.id}"): "never", target("_{doc.id}"): "never", target("{doc.a} {doc.b}"): "never", target("{doc.a}..{sha256:doc.b}"): "never",
		target("pages/{any:doc.id}"): "", target("Page:{doc.id}"): "",
		"couch:\n\trules: []": "tabs", "```": "remove", "couch:\u00a0{a: b}\n c: d": "non-breaking", "rabbit: {acks: [{queue: ${Q}}]}": "${...}",

		`couch: {rules: [{database: Results, fence: off}]}`:                          "never",
		`couch: {open: [{database: "results.*", endpoints: [w]}]}`:                   "never",
		`couch: {rules: [{database: "*-2", documents: "_d*", fence: off}]}`:          "",
		`couch: {rules: [{database: d, documents: _design, fence: off}]}`:            "never",
		`couch: {rules: [{database: d, documents: "", fence: off}]}`:                 "never",
		`rabbit: {rules: [{exchange: amq.default, fence: off}]}`:                     "never",
		`rabbit: {rules: [{exchange: e, routing_key: "${KEY}", fence: off}]}`:        "${...}",
		`rabbit: {acks: [{queue: "${QUEUE}", fence: off}]}`:                          "${...}",
		`rabbit: {acks: [{queue: ` + strings.Repeat("q", 256) + `, fence: off}]}`:    "never",
		`rabbit: {acks: [{queue: "` + strings.Repeat("q", 255) + `*", fence: off}]}`: "",
	} {
		if _, err := Parse([]byte(withDefaults+text), ParseOptions{}); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v; want %q", text, err, want)
		}
	}
}

func TestParseReadsWordsInAnyCase(t *testing.T) {
	const typed = withDefaults + `
couch:
  unmatched: Pass
  stamp_on_reads: HIDE
  open: [{database: a, endpoints: [Create-Database]}]
  rules: [{database: a, lease: In-Hand, locks: Shared, unstamped: Refuse}, {database: b, fence: Off}, {database: c, fence: False}]
rabbit:
  refusal: Nack
  rules: [{exchange: e, identity: {target_id: x}, acquire: On-Write, stamp: Short}]
  acks: [{queue: q, identity: {target_id: "{body.x}"}, acquire: ON_DELIVERY, on_conflict: Hold, unidentified: Dead-Letter}]`
	want, err := Parse([]byte(strings.NewReplacer("-", "_", "false", "off").Replace(strings.ToLower(typed))), ParseOptions{})
	require.NoError(t, err)
	if got, err := Parse([]byte(typed), ParseOptions{}); err != nil || !reflect.DeepEqual(got.couch, want.couch) || !reflect.DeepEqual(got.rabbit, want.rabbit) {
		t.Errorf("%+v, %v; want %+v", got, err, want)
	}
}

func TestComponentGlobMatchesAsIdentitiesAreSpelled(t *testing.T) {
	for pattern, target := range map[string]string{"Example": "EXAMPLE", " Cafe\u0301-*": "café-1", "{any:https://a.b/C?d}": "https://a.b/C?d"} {
		if g, err := ParseComponentGlob(pattern); err != nil || !g.Match(leaseclient.ComponentOf(target)) || g.Match("other") {
			t.Errorf("%q does not match just %q: %v", pattern, target, err)
		}
	}
	for _, pattern := range []string{"", "https://*", "a,b", "[ab]", "${TARGET}", ".*"} {
		if _, err := ParseComponentGlob(pattern); err == nil {
			t.Errorf("%q is accepted", pattern)
		}
	}
}

func TestCompletePrefersWhatIsGivenToDefaults(t *testing.T) {
	p, err := Parse([]byte(withDefaults), ParseOptions{})
	if got := p.Complete(leaseclient.Identity{TargetID: "x", ActorName: "b"}).Canonical(); assert.NoError(t, err, got) {
		assert.Equal(t, `["t","p","n","x","b","default","default"]`, got)
	}
}

func TestParseAcceptsReleasedFileWithIneffectiveRules(t *testing.T) {
	p, err := Parse([]byte(withDefaults+`couch:
  rules:
    - {database: Old, fence: off}
    - {database: pages, identity: {target_id: "pages/{doc.id}"}}
    - {database: results, identity: {target_id: "{doc.id}"}}
rabbit: {acks: [{queue: "${QUEUE}", fence: off}]}`), ParseOptions{Lenient: true})
	require.NoError(t, err)
	if got := p.IneffectiveRules(); len(p.couch.rules) != 3 || len(got) != 3 || !strings.HasPrefix(got[0], "line 5: couch.rules[0].database: can never match") {
		t.Errorf("%d rules, futile: %q", len(p.couch.rules), got)
	}
}

func TestPathIntoAHeaderIsRefusedAndKeepsItsMeaningInASavedFile(t *testing.T) {
	job := func(rest string) []byte {
		return []byte(withDefaults + `rabbit: {acks: [{queue: q, acquire: on_delivery, ` + rest + `}]}`)
	}
	header := func(name string) Value {
		return map[string]Value{"m": {Kind: Text, Text: `{"k":"inner:1"}`}}[name]
	}
	for _, rest := range []string{
		`identity: {target_id: ["{header.m.json().k}", "{body.id}"]}`,
		`identity: {target_id: ["{any:header.m.after(:)}", "{body.id}"]}`,
		`identity: {target_id: "{body.id}"}, adopt: {lease_id: "{header.m.json().k}", fencing_token: 1}`,
		`when: {header.m.json().k: "*"}, identity: {target_id: x}}, {queue: q, acquire: on_delivery, identity: {target_id: "{body.id}"}`,
	} {
		_, err := Parse(job(rest), ParseOptions{})
		require.ErrorContains(t, err, "never finds a value", rest)

		saved, err := Parse(job(rest), ParseOptions{Lenient: true})
		require.NoError(t, err, rest)
		d, err := saved.ResolveAck(Delivery{Queue: "q", Header: header, Body: []byte(`{"id":"outer"}`)})
		require.NoError(t, err, rest)
		assert.Equal(t, "outer", d.Identity.TargetID, rest)
		assert.Len(t, saved.IneffectiveRules(), 1, rest)
	}

	_, err := Parse(job(`identity: {target_id: ["{header.order.json}", "{body.m.json().k}"]}`), ParseOptions{})
	assert.NoError(t, err, "a dot may be part of a header's name")
}
