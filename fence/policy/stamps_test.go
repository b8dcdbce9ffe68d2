package policy

import (
	"strings"
	"testing"
)

func TestStampsOnReadsAndUnstampedDocuments(t *testing.T) {
	const identity = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	parse := func(couch string) (*Policy, error) {
		return Parse([]byte("version: 1\ncouch:\n"+couch), ParseOptions{})
	}
	p, err := parse("  stamp_on_reads: hide\n  rules:\n    - {database: a, unstamped: refuse, " + identity + "}\n    - {database: b, unstamped: take, " + identity + "}\n    - {database: c, " + identity + "}\n")
	if err != nil {
		t.Fatal(err)
	}
	if !p.HideStamps() {
		t.Error("stamps are shown")
	}
	for db, want := range map[string]bool{"a": true, "b": false, "c": false} {
		if d, err := p.ResolveDocument(DocumentWrite{Database: db, ID: "x", Doc: []byte(`{}`)}); err != nil || d.StampedOnly != want {
			t.Errorf("%s: %+v %v", db, d, err)
		}
	}
	if p, err := parse("  stamp_on_reads: show\n"); err != nil || p.HideStamps() {
		t.Errorf("%v", err)
	}
	if (*Policy)(nil).HideStamps() {
		t.Error("stamps are hidden without a policy")
	}
	for text, want := range map[string]string{
		"  stamp_on_reads: maybe\n": "must be show or hide",
		"  rules:\n    - {database: a, unstamped: never, " + identity + "}\n": "must be take or refuse",
	} {
		if _, err := parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestWhoAcquires(t *testing.T) {
	const identity = "identity: {tenant_id: t, program_id: p, target_namespace: n, target_id: x, actor_name: a}"
	parse := func(text string) (*Policy, error) { return Parse([]byte("version: 1\n"+text), ParseOptions{}) }
	p, err := parse("couch:\n  rules:\n    - {database: a, acquire: on_write, " + identity + "}\n    - {database: b, acquire: worker, " + identity + "}\n    - {database: c, " + identity + "}\n" +
		"rabbit:\n  rules:\n    - {exchange: a, acquire: on_write, " + identity + "}\n    - {exchange: b, " + identity + "}\n")
	if err != nil {
		t.Fatal(err)
	}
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
		"couch: {rules: [{database: a, acquire: on_write, fence: off}]}\n":          "on_write needs an identity",
		"rabbit: {rules: [{exchange: a, acquire: [on_write], " + identity + "}]}\n": "must be a text",
	} {
		if _, err := parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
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
		if err != nil {
			t.Fatal(err)
		}
		if names, patterns := p.FencedDatabases(); strings.Join(names, " ") != want.names || patterns != want.patterns {
			t.Errorf("%s: %v %v", rules, names, patterns)
		}
	}
	if names, patterns := (*Policy)(nil).FencedDatabases(); names != nil || !patterns {
		t.Errorf("%v %v", names, patterns)
	}
}
