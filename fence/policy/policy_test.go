package policy

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

const sample = `
version: 1
defaults: {tenant_id: tenant-main, program_id: program-a, actor_name: usernamegen}
couch:
  unmatched: deny
  rules:
    - database: starintel
      documents: "target:*"
      identity: {target_namespace: starintel-target, target_id: "{doc._id}"}
    - database: results
      identity: {target_namespace: starintel-target, target_id: "{doc.target_id}"}
      locks: shared
    - database: hashed
      identity: {target_namespace: url, target_id: "{sha256:doc.url}", workflow_name: "{database}"}
    - database: scratch
      fence: off
  open:
    - database: results
      endpoints: [_local, _index]
rabbit:
  unmatched: deny
  rules:
    - exchange: documents
      routing_key: "documents.new.#"
      identity: {target_namespace: starintel-target, target_id: "{header.x-target-id}"}
    - exchange: bodies
      identity: {target_namespace: "{routing_key[1]}", target_id: "{body.target.id}"}
    - exchange: ""
      routing_key: "amq.rabbitmq.reply-to.#"
      fence: off
`

// parsed returns the sample.
func parsed(t testing.TB) *Policy {
	t.Helper()
	p, err := Parse([]byte(sample), ParseOptions{})
	require.NoError(t, err, "parse sample")
	return p
}

func target(ns, id string) leaseclient.Identity {
	return leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: ns, TargetID: id,
		ActorName: "usernamegen", WorkflowName: "default", OperationClass: "default",
	}
}

func TestResolveDocument(t *testing.T) {
	p := parsed(t)
	hashed := target("url", "95a8d1d2fca4e7d0f5ad4d9ea3b7eaf6e9b9d1b8ab5b9b6d55c0f6ce9c0c6b11")
	for _, tc := range []struct {
		name    string
		w       DocumentWrite
		verdict Verdict
		id      leaseclient.Identity
		reason  string
	}{
		{"by id", DocumentWrite{Database: "starintel", ID: "target:1"}, Fenced, target("starintel-target", "target:1"), ""},
		{"normalized", DocumentWrite{Database: "starintel", ID: "target:ABC"}, Fenced, target("starintel-target", "target:abc"), ""},
		{"bad id", DocumentWrite{Database: "starintel", ID: "target:a b"}, Deny, leaseclient.Identity{}, "target_id"},
		{"unmatched document", DocumentWrite{Database: "starintel", ID: "other"}, Deny, leaseclient.Identity{}, "no policy rule"},
		{"design document", DocumentWrite{Database: "results", ID: "_design/x", Doc: []byte(`{"target_id":"1"}`)}, Deny, leaseclient.Identity{}, "no policy rule"},
		{"member", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{"target_id":"t-1"}`)}, Fenced, target("starintel-target", "t-1"), ""},
		{"integer", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{"target_id":42}`)}, Fenced, target("starintel-target", "42"), ""},
		{"a fraction", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{"target_id":42.5}`)}, Deny, leaseclient.Identity{}, "neither a string nor an integer"},
		{"absent", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{}`)}, Deny, leaseclient.Identity{}, "is absent"},
		{"twice", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{"target_id":"a","target\u005fid":"b"}`)}, Deny, leaseclient.Identity{}, "more than once"},
		{"not JSON", DocumentWrite{Database: "results", ID: "r", Doc: []byte(`{`)}, Deny, leaseclient.Identity{}, "JSON"},
		{"no body", DocumentWrite{Database: "results", ID: "r"}, Deny, leaseclient.Identity{}, "is absent"},
		{"off", DocumentWrite{Database: "scratch", ID: "x"}, Off, leaseclient.Identity{}, ""},
		{"unknown database", DocumentWrite{Database: "other", ID: "x"}, Deny, leaseclient.Identity{}, "no policy rule"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d, err := p.ResolveDocument(tc.w)
			assert.Equal(t, tc.verdict, d.Verdict, "%+v %v", d, err)
			assert.Equal(t, tc.id, d.Identity, "%+v %v", d, err)
			assert.Contains(t, d.Reason, tc.reason, "%+v %v", d, err)
			if _, ok := errors.AsType[*ResolveError](err); err != nil && !ok {
				t.Errorf("error %T", err)
			}
			if strings.Contains(d.Reason, "42.0") || strings.Contains(d.Reason, "a b") {
				t.Errorf("reason shows a value: %s", d.Reason)
			}
		})
	}
	d, err := p.ResolveDocument(DocumentWrite{Database: "hashed", ID: "x", Doc: []byte(`{"url":"https://a/b?c"}`)})
	if err != nil || len(d.Identity.TargetID) != len(hashed.TargetID) || d.Identity.WorkflowName != "hashed" || !d.FromBody {
		t.Errorf("hashed: %+v %v", d, err)
	}
	if d, _ := p.ResolveDocument(DocumentWrite{Database: "results", ID: "x", Doc: []byte(`{"target_id":"1"}`)}); !d.Shared || !d.FromBody {
		t.Errorf("shared: %+v", d)
	}
}

func TestResolvePublish(t *testing.T) {
	p := parsed(t)
	header := func(name string) Value {
		if name == "x-target-id" {
			return Value{Kind: Text, Text: "t-1"}
		}
		return Value{}
	}
	for _, tc := range []struct {
		name    string
		m       Publish
		verdict Verdict
		id      leaseclient.Identity
	}{
		{"header", Publish{Exchange: "documents", RoutingKey: "documents.new.person", Header: header}, Fenced, target("starintel-target", "t-1")},
		{"no header", Publish{Exchange: "documents", RoutingKey: "documents.new.person"}, Deny, leaseclient.Identity{}},
		{"unmatched key", Publish{Exchange: "documents", RoutingKey: "documents.old", Header: header}, Deny, leaseclient.Identity{}},
		{"body and word", Publish{Exchange: "bodies", RoutingKey: "a.people.c", Body: []byte(`{"target":{"id":"T"}}`)}, Fenced, target("people", "t")},
		{"word is missing", Publish{Exchange: "bodies", RoutingKey: "a", Body: []byte(`{"target":{"id":"T"}}`)}, Deny, leaseclient.Identity{}},
		{"off", Publish{RoutingKey: "amq.rabbitmq.reply-to.x"}, Off, leaseclient.Identity{}},
		{"another key agrees", Publish{Exchange: "documents", RoutingKey: "documents.new.a", MoreKeys: []string{"documents.new.b"}, Header: header}, Fenced, target("starintel-target", "t-1")},
		{"another key is unmatched", Publish{Exchange: "documents", RoutingKey: "documents.new.a", MoreKeys: []string{"x"}, Header: header}, Deny, leaseclient.Identity{}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d, err := p.ResolvePublish(tc.m)
			assert.Equal(t, tc.verdict, d.Verdict, "%+v %v", d, err)
			assert.Equal(t, tc.id, d.Identity, "%+v %v", d, err)
		})
	}
}

// TestWhatCannotBeUsedNeverBecomesAnIdentity holds for both sides, which read the same
// sources. The reason names the source and never its value.
func TestWhatCannotBeUsedNeverBecomesAnIdentity(t *testing.T) {
	rules := func(selector, payload string) string {
		return strings.NewReplacer("SELECTOR", selector, "PAYLOAD", payload).Replace(`
    - {SELECTOR: member, identity: {target_id: "{PAYLOAD.t}"}}
    - {SELECTOR: inner, identity: {target_id: "{PAYLOAD.t.u}"}}
    - {SELECTOR: header, identity: {target_id: "{header.t}"}}
    - {SELECTOR: class, identity: {target_id: x, operation_class: "{header.t}"}}
`)
	}
	p, err := Parse([]byte("version: 1\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\n"+
		"couch:\n  rules:"+rules("database", "doc")+"rabbit:\n  rules:"+rules("exchange", "body")), ParseOptions{})
	require.NoError(t, err)
	for _, tc := range []struct {
		rule, payload string
		header        Value
		want          string
	}{
		{rule: "member", payload: "{\"t\":\"hidden\xff\"}", want: "t} cannot be read"},
		{rule: "member", payload: `["hidden"]`, want: "t} can't be read because a value on its path is not an object"},
		{rule: "member", payload: `{"t":"hidden\ud800"}`, want: "t} is not valid UTF-8"},
		{rule: "member", payload: `{"t":"hidden` + strings.Repeat("x", maxRawValue) + `"}`, want: "t} is too long"},
		{rule: "member", payload: `{"t":""}`, want: "evaluates to an empty string"},
		{rule: "member", payload: `{"t":null}`, want: "t} is neither"},
		{rule: "member", payload: `{"t":{"u":"hidden"}}`, want: "t} is neither"},
		{rule: "member", payload: `{"t":1e-3}`, want: "t} is neither"},
		{rule: "member", payload: `{"t":9007199254740993.0}`, want: "t} is neither"},
		{rule: "inner", payload: `{"t":"hidden"}`, want: "t.u} can't be read because a value on its path"},
		{rule: "header", want: "{header.t} is absent"},
		{rule: "header", header: Value{Kind: Repeated}, want: "{header.t} occurs more than once"},
		{rule: "header", header: Value{Kind: Unusable}, want: "{header.t} is neither"},
		{rule: "header", header: Value{Kind: Text, Text: "hidden\xff"}, want: "{header.t} is not valid UTF-8"},
		{rule: "class", header: Value{Kind: Text, Text: "hidden"}, want: "operation_class: is not one of"},
	} {
		header := func(string) Value { return tc.header }
		document, documentErr := p.ResolveDocument(DocumentWrite{Database: tc.rule, ID: "x", Doc: []byte(tc.payload), Header: header})
		publish, publishErr := p.ResolvePublish(Publish{Exchange: tc.rule, Body: []byte(tc.payload), Header: header})
		for d, err := range map[Decision]error{document: documentErr, publish: publishErr} {
			if _, ok := errors.AsType[*ResolveError](err); !ok || d != (Decision{Rule: d.Rule, Reason: err.Error()}) || !strings.Contains(d.Reason, tc.want) {
				t.Errorf("%s of %.40q and %q: %+v, want %q", tc.rule, tc.payload, tc.header.Text, d, tc.want)
			}
			if strings.Contains(d.Reason, "hidden") {
				t.Errorf("the reason shows a value: %s", d.Reason)
			}
		}
	}
}

func TestWhatNoRuleMatchesPassesOnlyWhereThePolicySaysSo(t *testing.T) {
	for unmatched, free := range map[string]Verdict{"deny": Deny, "pass": Pass} {
		p, err := Parse([]byte(strings.ReplaceAll(`
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch: {unmatched: UNMATCHED, rules: [{database: fenced, documents: "x*", identity: {target_id: "{database}"}}]}
rabbit: {unmatched: UNMATCHED, rules: [{exchange: fenced, routing_key: x, identity: {target_id: "{exchange}"}}]}
`, "UNMATCHED", unmatched)), ParseOptions{})
		require.NoError(t, err)
		for _, tc := range []struct {
			database, id string
			want         Verdict
		}{
			{"fenced", "x1", Fenced}, {"fenced", "y", free}, {"free", "x", free},
			// Design documents hold code, and that of a fenced database must not be changed unseen.
			{"fenced", "_design/x", Deny}, {"free", "_design/x", free},
			{"free", "\xff", Deny}, {"\xff", "x", Deny},
		} {
			if d, err := p.ResolveDocument(DocumentWrite{Database: tc.database, ID: tc.id}); err != nil || d.Verdict != tc.want || (d.Reason == "") != (tc.want != Deny) {
				t.Errorf("%s: document %q of %q: %+v %v", unmatched, tc.id, tc.database, d, err)
			}
		}
		for _, tc := range []struct {
			exchange, key string
			more          []string
			want          Verdict
		}{
			{"fenced", "x", nil, Fenced}, {"fenced", "y", nil, free}, {"fenced", "y", []string{"z"}, free},
			// One message cannot be fenced for one queue and free for another.
			{"fenced", "y", []string{"x"}, Deny}, {"fenced", "x", []string{"y"}, Deny},
			{"\xff", "y", nil, Deny}, {"free", "\xff", nil, Deny}, {"free", "y", []string{"\xff"}, Deny},
		} {
			if d, err := p.ResolvePublish(Publish{Exchange: tc.exchange, RoutingKey: tc.key, MoreKeys: tc.more}); err != nil || d.Verdict != tc.want || (d.Reason == "") != (tc.want != Deny) {
				t.Errorf("%s: message to %q with %q and %q: %+v %v", unmatched, tc.exchange, tc.key, tc.more, d, err)
			}
		}
		if p.FullyUnfenced("free") != (free == Pass) || p.FullyUnfenced("fenced") || len(p.Unprotected()) != map[Verdict]int{Pass: 2}[free] {
			t.Errorf("%s: what is free is told wrong; %q", unmatched, p.Unprotected())
		}
	}
}

func TestWithoutAPolicyEverythingNeedsTheSingleLease(t *testing.T) {
	var p *Policy
	d, err := p.ResolveDocument(DocumentWrite{Database: "x", ID: "y"})
	if assert.NoError(t, err) {
		assert.Equal(t, SingleLease, d.Verdict, "%+v", d)
	}
	d, _ = p.ResolvePublish(Publish{})
	assert.Equal(t, SingleLease, d.Verdict, "%+v", d)
	if !p.Fenced("any") || p.Opened("any", EndpointLocal) || p.StampPath() != "fence" || len(p.Unprotected()) != 0 {
		t.Error("without a policy everything is fenced")
	}
}

func TestFencedOpenedUnprotected(t *testing.T) {
	p := parsed(t)
	for db, want := range map[string]bool{"starintel": true, "results": true, "scratch": false, "other": false} {
		if p.Fenced(db) != want {
			t.Errorf("Fenced(%s) = %v", db, !want)
		}
	}
	if !p.Opened("results", EndpointLocal) || p.Opened("results", EndpointPurge) || p.Opened("starintel", EndpointLocal) || p.Opened("", EndpointNode) {
		t.Error("opened endpoints")
	}
	if got := p.Unprotected(); len(got) != 4 {
		t.Errorf("unprotected %q", got)
	}
}

func TestParseRefuses(t *testing.T) {
	rule := "version: 1\ndefaults: {tenant_id: a, program_id: b, actor_name: c, target_namespace: n}\n"
	template := func(text string) string {
		return rule + "couch: {rules: [{database: x, identity: {target_id: '" + text + "'}}]}\n"
	}
	for _, tc := range []struct{ name, file, want string }{
		{"unknown key", "version: 1\ncouhc: {}\n", `did you mean "couch"`},
		{"unknown key in a rule", rule + "couch: {rules: [{databse: x, fence: off}]}\n", `did you mean "database"`},
		{"no version", "couch: {}\n", "version is missing"},
		{"other version", "version: 3\n", "unknown version"},
		{"twice", "version: 1\nversion: 1\n", "twice"},
		{"empty", "", "not a YAML document: the file is empty"},
		{"star without quotes", rule + "couch: {rules: [{database: *, fence: off}]}\n", "quotes around any value that begins with *"},
		{"source without quotes", rule + "couch: {rules: [{database: x, identity: {target_id: {doc._id}}}]}\n", "quotes around a value that begins with {"},
		{"list", "- a\n", "must be a mapping"},
		{"a line that is indented less than the first", "  version: 2\n  rabbit: {unmatched: pass}\ncouch: {rules: [{database: a, key: id}]}\n", "not a YAML document"},
		{"text after the closing brace", "{version: 2}\ncouch: {rules: [{database: a, key: id}]}\n", "not a YAML document"},
		{"two documents", "version: 1\n---\nversion: 1\n", "second YAML document"},
		{"anchor", "version: 1\ndefaults: &x {tenant_id: a}\n", "anchors"},
		{"both", rule + "couch: {rules: [{database: x, fence: off, identity: {target_id: a}}]}\n", "both identity and fence"},
		{"neither", rule + "couch: {rules: [{database: x}]}\n", "must have a key, an identity, or fence: off"},
		{"fence on", rule + "couch: {rules: [{database: x, fence: on}]}\n", "must be off"},
		{"missing component", "version: 1\ncouch: {rules: [{database: x, identity: {target_id: a, actor_name: a}}]}\n", "tenant_id is missing"},
		{"source of the other side", rule + "couch: {rules: [{database: x, identity: {target_id: \"{routing_key}\"}}]}\n", "not a valid source in this kind of rule"},
		{"unknown source", rule + "couch: {rules: [{database: x, identity: {target_id: \"{nonsense}\"}}]}\n", "not a valid source in this kind of rule"},
		{"open brace", rule + "couch: {rules: [{database: x, identity: {target_id: \"{doc._id\"}}]}\n", "never closed"},
		{"class", rule + "couch: {rules: [{database: x, identity: {target_id: a, operation_class: other}}]}\n", "operation_class"},
		{"unreachable", rule + "couch: {rules: [{database: \"*\", fence: off}, {database: x, fence: off}]}\n", "never reached"},
		{"unreachable publish", rule + "rabbit: {rules: [{exchange: x, fence: off}, {exchange: x, routing_key: a, fence: off}]}\n", "never reached"},
		{"no exchange", rule + "rabbit: {rules: [{routing_key: a, fence: off}]}\n", "exchange is missing"},
		{"bad topic", rule + "rabbit: {rules: [{exchange: x, routing_key: \"a*\", fence: off}]}\n", "must be whole words"},
		{"unmatched", "version: 1\ncouch: {unmatched: allow}\n", "deny or pass"},
		{"endpoint", "version: 1\ncouch: {open: [{database: x, endpoints: [_everything]}]}\n", "unknown endpoint"},
		{"stamp", "version: 1\ncouch: {stamp: _fence}\n", "underscore"},
		{"too large", strings.Repeat(" ", MaxBytes+1), "file is larger than"},
		{"too many rules", rule + "couch: {rules: [" + strings.Repeat("x,", maxRules+1) + "]}\n", "more than 1000 entries"},
		{"too many mistakes", rule + "couch: {rules: [" + strings.Repeat("{databse: x},", maxProblems+1) + "]}\n", "unknown field"},
		{"merge", rule + "couch: {<<: {unmatched: pass}}\n", "merge keys"},
		{"key is a list", rule + "couch: {[unmatched]: pass}\n", "non-scalar keys"},
		{"anchor of the file", "&x {version: 1}\n", "anchors"},
		{"alias for a rule", rule + "couch: {rules: [&x {database: x, fence: off}, *x]}\n", "rules[1]: anchors"},
		{"anchor of an endpoint", "version: 1\ncouch: {open: [{database: x, endpoints: [&x _local]}]}\n", "endpoints[0]: anchors"},
		{"endpoint is a list", "version: 1\ncouch: {open: [{database: x, endpoints: [[_local]]}]}\n", "endpoints[0]: must be a string"},
		{"opening is a text", "version: 1\ncouch: {open: [x]}\n", "open[0]: must be a mapping"},
		{"rule is a text", "version: 1\nrabbit: {rules: [x]}\n", "rules[0]: must be a mapping"},
		{"rule of acknowledgements is a text", "version: 1\nrabbit: {acks: [x]}\n", "acks[0]: must be a mapping"},
		{"identity is a text", rule + "couch: {rules: [{database: x, identity: x}]}\n", "identity: must be a mapping"},
		{"long pattern", rule + "couch: {rules: [{database: " + strings.Repeat("x", maxPatternBytes+1) + ", fence: off}]}\n", "pattern is longer"},
		{"long topic", rule + "rabbit: {rules: [{exchange: x, routing_key: " + strings.Repeat("x", maxPatternBytes+1) + ", fence: off}]}\n", "pattern is longer"},
		{"long template", template(strings.Repeat("x", maxTemplateBytes+1)), "template is longer"},
		{"many parts", template(strings.Repeat("{database}", maxTemplateParts+1)), "more than 32 parts"},
		{"deep path", template("{doc" + strings.Repeat(".x", maxPathSegments+1) + "}"), "more than 16 segments"},
		{"empty segment", template("{doc.x..y}"), "empty segment"},
		{"path that ends with a dot", template("{doc.x.}"), "empty segment"},
		{"escape in a path", template(`{doc.x\y}`), "a backslash must be followed"},
		{"word of the routing key", template("{routing_key[255]}"), "number from 0 to 254"},
		{"another spelling of a word", template("{routing_key[01]}"), "number from 0 to 254"},
		{"literal is not canonical", rule + "couch: {rules: [{database: x, identity: {target_id: \"a b\"}}]}\n", "target_id"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p, err := Parse([]byte(tc.file), ParseOptions{})
			if e, ok := errors.AsType[*ParseError](err); !ok || p != nil || len(e.Problems) > maxProblems || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}

// TestWrongComponentIsNotAlsoMissing: one mistake is one line.
func TestWrongComponentIsNotAlsoMissing(t *testing.T) {
	for _, value := range []string{"{doc._id}", `"{nonsense}"`} {
		_, err := Parse([]byte("version: 2\ndefaults: {tenant_id: a, program_id: b, actor_name: c, target_namespace: n}\ncouch: {rules: [{database: x, identity: {target_id: "+value+"}}]}\n"), ParseOptions{})
		if e, ok := errors.AsType[*ParseError](err); assert.True(t, ok, "want a ParseError: %s: %v", value, err) {
			assert.Len(t, e.Problems, 1, "%s: %v", value, err)
		}
	}
}

func TestGlobAndTopic(t *testing.T) {
	for _, tc := range []struct {
		pattern, name string
		want          bool
	}{
		{"*", "", true}, {"a*c", "abc", true}, {"a*c", "ab", false}, {"a?c", "aéc", true}, {`a\*`, "a*", true}, {`a\*`, "ab", false},
		{"*a*b*", "xxaybz", true}, {"", "", true}, {"", "x", false}, {"target:*", "target:a/b", true},
	} {
		g, err := ParseGlob(tc.pattern)
		if err != nil || g.Match(tc.name) != tc.want {
			t.Errorf("glob %q on %q: %v %v", tc.pattern, tc.name, !tc.want, err)
		}
	}
	for _, tc := range []struct {
		pattern, key string
		want         bool
	}{
		{"#", "", true}, {"a.#", "a", true}, {"a.#", "a.b.c", true}, {"a.*", "a", false}, {"a.*.c", "a.b.c", true}, {"#.c", "a.b.c", true},
		{"a.#.c", "a.c", true}, {"*", "", false}, {"a", "b", false}, {"", "", true}, {"#.#.c", "c", true},
	} {
		p, err := ParseTopic(tc.pattern)
		if err != nil || p.Match(tc.key) != tc.want {
			t.Errorf("topic %q on %q: %v %v", tc.pattern, tc.key, !tc.want, err)
		}
	}
	for _, pattern := range []string{"x\xff", strings.Repeat("x", maxPatternBytes+1)} {
		if _, err := ParseGlob(pattern); err == nil {
			t.Errorf("glob %.10q is accepted", pattern)
		}
		if _, err := ParseTopic(pattern); err == nil {
			t.Errorf("topic %.10q is accepted", pattern)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Add("version: 1\n")
	f.Add("a: &a [*a]")
	s := compiled(f)
	f.Fuzz(func(t *testing.T, file string) {
		p, err := Parse([]byte(file), ParseOptions{})
		if (p == nil) == (err == nil) {
			t.Fatalf("policy %v, error %v", p, err)
		}
		if err != nil {
			return
		}
		require.NoError(t, bySchema(s, file), "Parse accepts it, the schema does not")
	})
}

func FuzzResolve(f *testing.F) {
	p, err := Parse([]byte(sample), ParseOptions{})
	require.NoError(f, err)
	f.Add("results", "id", []byte(`{"target_id":"x"}`))
	f.Fuzz(func(t *testing.T, db, id string, doc []byte) {
		d, err := p.ResolveDocument(DocumentWrite{Database: db, ID: id, Doc: doc})
		if err != nil && d.Verdict != Deny {
			t.Fatalf("error %v with verdict %v", err, d.Verdict)
		}
		if d.Verdict == Fenced {
			if n, err := d.Identity.Normalize(); err != nil || n != d.Identity {
				t.Fatalf("identity %+v is not canonical: %v", d.Identity, err)
			}
		}
	})
}
