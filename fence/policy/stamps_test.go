package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStampsOnReadsAndUnstampedDocuments(t *testing.T) {
	const identity = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	parse := func(couch string) (*Policy, error) {
		return Parse([]byte("version: 1\ncouch:\n"+couch), ParseOptions{})
	}
	p, err := parse("  stamp_on_reads: hide\n  rules:\n    - {database: a, unstamped: refuse, " + identity + "}\n    - {database: b, unstamped: take, " + identity + "}\n    - {database: c, " + identity + "}\n")
	require.NoError(t, err)
	if !p.HideStamps() {
		t.Error("stamps are shown")
	}
	for db, want := range map[string]bool{"a": true, "b": false, "c": false} {
		if d, err := p.ResolveDocument(DocumentWrite{Database: db, ID: "x", Doc: []byte(`{}`)}); assert.NoError(t, err, db) {
			assert.Equal(t, want, d.StampedOnly, "%s: %+v", db, d)
		}
	}
	if p, err := parse("  stamp_on_reads: show\n"); assert.NoError(t, err) {
		assert.False(t, p.HideStamps(), "p.HideStamps() is true")
	}
	if (*Policy)(nil).HideStamps() {
		t.Error("stamps are hidden without a policy")
	}
	for text, want := range map[string]string{
		"  stamp_on_reads: maybe\n": "must be show or hide",
		"  rules:\n    - {database: a, unstamped: never, " + identity + "}\n": "must be take or refuse",
	} {
		_, err := parse(text)
		assert.ErrorContains(t, err, want, text)
	}
}

func TestWhoAcquires(t *testing.T) {
	const identity = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	parse := func(text string) (*Policy, error) { return Parse([]byte("version: 1\n"+text), ParseOptions{}) }
	p, err := parse("couch:\n  rules:\n    - {database: a, acquire: on_write, " + identity + "}\n    - {database: b, acquire: worker, " + identity + "}\n    - {database: c, " + identity + "}\n" +
		"rabbit:\n  rules:\n    - {exchange: a, acquire: on_write, " + identity + "}\n    - {exchange: b, " + identity + "}\n")
	require.NoError(t, err)
	for name, want := range map[string]bool{"a": true, "b": false, "c": false} {
		if d, err := p.ResolveDocument(DocumentWrite{Database: name, ID: "x", Doc: []byte(`{}`)}); err != nil || d.OnWrite != want {
			t.Errorf("database %s: %+v %v", name, d, err)
		}
		if d, _ := p.ResolvePublish(Publish{Exchange: name}); d.OnWrite != want {
			t.Errorf("exchange %s: %+v", name, d)
		}
	}
	for text, want := range map[string]string{
		"couch: {rules: [{database: a, acquire: always, " + identity + "}]}\n":      "must be worker or on_write",
		"couch: {rules: [{database: a, acquire: on_write, fence: off}]}\n":          "on_write requires a key or an identity",
		"rabbit: {rules: [{exchange: a, acquire: [on_write], " + identity + "}]}\n": "must be a string",
	} {
		_, err := parse(text)
		assert.ErrorContains(t, err, want, text)
	}
}

func TestFencedDatabases(t *testing.T) {
	const identity = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	for rules, want := range map[string]struct {
		names    string
		patterns bool
	}{
		"": {"", false},
		"{database: a, documents: 'x*', " + identity + "}, {database: a, " + identity + "}, {database: b, fence: off}, {database: 'c$', " + identity + "}": {"a c$", false},
		"{database: 'a*', " + identity + "}, {database: b, " + identity + "}":                                                                              {"b", true},
	} {
		p, err := Parse([]byte("version: 1\ncouch: {rules: ["+rules+"]}\n"), ParseOptions{})
		require.NoError(t, err)
		names, patterns := p.FencedDatabases()
		assert.Equal(t, want.names, strings.Join(names, " "), "%s: %v", rules, names)
		assert.Equal(t, want.patterns, patterns, "%s: %v", rules, names)
	}
	names, patterns := (*Policy)(nil).FencedDatabases()
	assert.Nil(t, names)
	assert.True(t, patterns, "patterns is false: %v", names)
}
