package policy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// withIdentity returns a policy whose one rule about messages has these components.
func withIdentity(components string) string {
	return "version: 2\ndefaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}\nrabbit: {rules: [{exchange: '', identity: {" + components + "}}]}"
}

// decisionOf resolves a message under [withIdentity].
func decisionOf(t *testing.T, components, body string) Decision {
	t.Helper()
	p, err := Parse([]byte(withIdentity(components)), ParseOptions{})
	require.NoError(t, err)
	d, _ := p.ResolvePublish(Publish{Body: []byte(body)})
	return d
}

func TestIdentityOfArraysAlternativesAndAnyText(t *testing.T) {
	const either = `["{body.1.url}", "{body.0.0}"]`
	schema, long := compiled(t), strings.Repeat("a", 9000)
	for _, c := range []struct{ template, body, target, refusal string }{
		{either, ` [ ["a"], {}, {}]`, "a", ""},
		{either, `[["a"], {"url": "b"}]`, "b", ""},
		{either, `[[7], {"url": null}]`, "7", ""},
		{either, `{"0": {"0": "a"}}`, "a", ""},
		{either, `[[], {}]`, "", "{body.1.url} is absent; {body.0.0} is absent"},
		{either, `[["a"], {"url": "b", "url": "c"}]`, "", "more than once"},
		{either, `[["a"], {"url": "b/c"}]`, "", "{any:<source>}"},
		{`["{sha256:body.a}", other]`, `{"a": ""}`, "other", ""},
		{`"{body.a[0]}"`, `{"a[0]": "b"}`, "b", ""},
		{`"{body.a[0]}"`, `{"a": ["b"]}`, "", "written with dots"},
		{`"{any:body.a}"`, `{"a": "b/c"}`, leaseclient.ComponentOf("b/c"), ""},
		{`"{any:body.a}"`, `{"a": "` + long + `"}`, leaseclient.ComponentOf(long), ""},
		{`"{any:body.a}"`, `{"a": ""}`, "", "evaluates to an empty string"},
		{`"x{any:body.a}"`, `{"a": "_B"}`, "x_b", ""},
		{`["{body.a}", "{in_hand}"]`, `{"a": "b"}`, "b", ""},
	} {
		if d := decisionOf(t, "target_id: "+c.template, c.body); d.Identity.TargetID != c.target || !strings.Contains(d.Reason, c.refusal) {
			t.Errorf("%s of %.50s: %+v", c.template, c.body, d)
		}
		assert.NoError(t, bySchema(schema, withIdentity("target_id: "+c.template)))
	}
}

func TestIdentityFromJobAtWorkerMatchesWriteComponents(t *testing.T) {
	job := decisionOf(t, "target_id: one, actor_name: nmap", "").Identity
	for body, want := range map[string]bool{`{}`: true, `no JSON`: true, `{"t": "ONE"}`: true, `{"a": "nmap"}`: true, `{"t": "two"}`: false, `{"a": "dig"}`: false} {
		d := decisionOf(t, `target_id: ["{body.t}", "{in_hand}"], actor_name: ["{body.a}", "{in_hand}"]`, body)
		if d.Verdict != AtWorker || d.Fits(job) != want {
			t.Errorf("%s: %+v, want fits = %v", body, d, want)
		}
	}
}

func TestIdentityWithBadAlternativesIsRefused(t *testing.T) {
	for template, want := range map[string]string{
		`[a, "{body.a}"]`: "never reached", `["{in_hand}", a]`: "never reached", `["{body.a}", "a/b"]`: "contains the character",
		`[a, a, a, a, a, a, a, a, a]`: "1 to 8", `"{body[0]}"`: "written with dots", `[{body.a}]`: "put quotes around",
	} {
		if _, err := Parse([]byte(withIdentity("target_id: "+template)), ParseOptions{}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", template, err, want)
		}
	}
}

func TestEveryIntegerIsAKey(t *testing.T) {
	seen := map[string]bool{}
	for _, n := range strings.Fields("0 7 -7 1412300000000000001 1412300000000000002 -9223372036854775808 18446744073709551615 " +
		"340282366920938463463374607431768211455") {
		want := leaseclient.ComponentOf(n)
		for _, template := range []string{`"{body.id}"`, `"{any:body.id}"`} {
			for _, body := range []string{`{"id":` + n + `}`, `{"id":"` + n + `"}`} {
				assert.Equal(t, want, decisionOf(t, "target_id: "+template, body).Identity.TargetID, "%s of %s", template, body)
			}
		}
		assert.False(t, seen[want], "%s has the target of another integer", n)
		seen[want] = true
	}
}
