package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// explainPolicyYAML is a policy for every way a write can go.
const explainPolicyYAML = `
version: 1
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
couch:
  unmatched: deny
  rules:
    - {database: free, fence: off}
    - {database: starintel, documents: "target:*", identity: {target_id: "{doc.target_id}"}}
    - {database: starintel, documents: "_local/*", fence: off}
  stamp: [extensions, fence]
rabbit:
  unmatched: deny
  rules:
    - {exchange: documents, routing_key: "documents.new.#", identity: {target_id: "{header.x-target-id}"}}
    - {exchange: "", routing_key: "amq.rabbitmq.reply-to.#", fence: off}
  acks:
    - {queue: jobs, identity: {target_id: "{body.url}"}, acquire: on_delivery, on_conflict: requeue, yield_after: 90s}
    - {queue: celery, identity: {target_id: "{body.0.0}"}, acquire: on_delivery, unidentified: deliver}
    - {queue: own, identity: {target_id: "{routing_key[1]}"}}
    - {queue: kinds, when: {type: ship}, identity: {target_id: "order:{body.id}"}, acquire: on_delivery}
`

func TestPolicyExplain(t *testing.T) {
	dir := t.TempDir()
	file, doc := filepath.Join(dir, "policy.yaml"), filepath.Join(dir, "doc.json")
	for name, text := range map[string]string{file: explainPolicyYAML, doc: `{"target_id":"one"}`} {
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	const bulk = `{"docs":[{"_id":"target:1","target_id":"one"},{"_id":"other","target_id":"two"}]}`
	for _, tc := range []struct {
		name string
		args []string
		code int
		want []string
	}{
		{"a fenced document", []string{"--couch", "PUT /starintel/target:1", "--body", "@" + doc}, exitOK, []string{"rule:     couch.rules[1]\n", `"one"`, "lock key: starintel:target-lease:v1:", "lease:    not looked up"}},
		{"encoded as clients do", []string{"--couch", "PUT /starintel/target%3A1", "--body", "@" + doc}, exitOK, []string{"couch.rules[1]", `"one"`}},
		{"a document without its identity", []string{"--couch", "PUT /starintel/target:1", "--body", "{}"}, exitDenied, []string{"couch.rules[1]", "verdict:  refused", "doc.target_id"}},
		{"no rule", []string{"--couch", "PUT /starintel/else", "--body", "{}"}, exitDenied, []string{"couch.unmatched", "verdict:  refused", "no policy rule matches"}},
		{"no place for the stamp", []string{"--couch", "PUT /starintel/target:1", "--body", `{"target_id":"one","extensions":5}`}, exitDenied, []string{"couch.rules[1]", "verdict:  refused", `"extensions"`, "couch.stamp"}},
		{"deleted, so there is one", []string{"--couch", "DELETE /starintel/target:1?rev=1-a", "--body", `{"target_id":"one","extensions":5}`}, exitOK, []string{"couch.rules[1]", "stamp:    extensions.fence\n"}},
		{"a read", []string{"--couch", "GET /starintel/_all_docs"}, exitOK, []string{"forwarded unchanged"}},
		{"a database without a fence", []string{"--couch", "PUT /free/x", "--body", "{}"}, exitOK, []string{"forwarded unchanged"}},
		{"an endpoint that is closed", []string{"--couch", "POST /starintel/_purge", "--body", "{}"}, exitDenied, []string{"verdict:  refused", "allow it under couch.open"}},
		{"an endpoint that nobody knows", []string{"--couch", "POST /starintel/_unheard", "--body", "{}"}, exitDenied, []string{"verdict:  refused"}},
		{"a replicated write", []string{"--couch", "PUT /starintel/target:1?new_edits=false", "--body", "@" + doc}, exitDenied, []string{"verdict:  refused"}},
		{"several at once", []string{"--couch", "POST /starintel/_bulk_docs", "--body", bulk}, exitDenied, []string{"document: target:1\nrule:     couch.rules[1]", "document: other\nrule:     couch.unmatched"}},
		{"a fenced message", []string{"--publish", "documents", "documents.new.page", "--header", "x-target-id=one"}, exitOK, []string{"rabbit.rules[0]", `"one"`, "lock key"}},
		{"a message without its header", []string{"--publish", "documents", "documents.new.page"}, exitDenied, []string{"verdict:  refused", "header.x-target-id"}},
		{"a message that is free", []string{"--publish", "", "amq.rabbitmq.reply-to.abc"}, exitOK, []string{"rabbit.rules[1]", "forwarded unchanged"}},
		{"a job", []string{"--delivery", "jobs", "--body", `{"url":"one"}`}, exitOK, []string{"rabbit.acks[0]", `"one"`, "by the sidecar", "if busy:  the job is requeued", "channel is closed"}},
		{"a job that yields", []string{"--delivery", "jobs", "--body", `{"url":"one"}`}, exitOK, []string{"have waited for its key for 1m30s"}},
		{"a job without its target", []string{"--delivery", "jobs", "--body", "{}"}, exitDenied, []string{"requeued on every delivery", "{body.url} is absent"}},
		{"a task without arguments", []string{"--delivery", "celery", "--body", "[[]]"}, exitOK, []string{"without a lease"}},
		{"a countdown", []string{"--delivery", "celery", "--body", "[[7]]", "--header", "task=t", "--header", "eta=2030-01-01T00:00:00Z"}, exitOK, []string{`"7"`, "due:      2030"}},
		{"a job under an own lease", []string{"--delivery", "own", "--routing-key", "a.one"}, exitOK, []string{`"one"`, "by the worker"}},
		{"a queue without a rule", []string{"--delivery", "job"}, exitOK, []string{`matches queue "job"`, "forwarded unchanged"}},
		{"a kind of job", []string{"--delivery", "kinds", "--type", "ship", "--body", `{"id":7}`}, exitOK, []string{`"order:7"`}},
		{"a kind without a rule", []string{"--delivery", "kinds", "--type", "ping"}, exitOK, []string{"this kind of job", "forwarded unchanged"}},
		{"no queue", []string{"--delivery", ""}, exitUsage, []string{"with a queue name"}},
		{"nothing asked", nil, exitUsage, []string{"one of --couch, --publish and --delivery"}},
		{"no routing key", []string{"--publish", "documents"}, exitUsage, []string{"one routing key"}},
		{"no target", []string{"--couch", "PUT"}, exitUsage, []string{"an HTTP method and a path"}},
		{"no slash", []string{"--couch", "PUT starintel/target:1"}, exitUsage, []string{"'PUT /database/document'"}},
		{"no JSON", []string{"--couch", "POST /starintel/_bulk_docs", "--body", "x"}, exitUsage, []string{"JSON object"}},
		{"no such body", []string{"--couch", "PUT /starintel/target:1", "--body", "@/nowhere"}, exitUsage, []string{"read body"}},
		{"no header", []string{"--couch", "PUT /starintel/target:1", "--header", "x"}, exitUsage, []string{"name=value"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, out, errs := exec(t, nil, append([]string{"policy", "explain", "--policy", file}, tc.args...)...)
			if code != tc.code {
				t.Errorf("code %d\n%s%s", code, out, errs)
			}
			for _, want := range tc.want {
				if !strings.Contains(out+errs, want) {
					t.Errorf("no %q in\n%s%s", want, out, errs)
				}
			}
		})
	}
	code, out, errs := exec(t, nil, "policy", "explain", "--couch", "PUT /db/doc", "--body", "{}")
	if code != exitOK || !strings.Contains(out, "the sidecar's fixed key") {
		t.Errorf("without a policy: %d %s%s", code, out, errs)
	}
}

// TestPolicyExplainTakesThePolicyOfTheSettings: nothing else of a sidecar's settings has
// to be there.
func TestPolicyExplainTakesThePolicyOfTheSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(file, []byte(explainPolicyYAML), 0o600))
	code, out, errs := exec(t, []string{"FENCERIDER_POLICY_FILE=" + file}, "policy", "explain", "--couch", "PUT /starintel/target:1", "--body", `{"target_id":"one"}`)
	assert.Equal(t, exitOK, code, "%s %s", out, errs)
	assert.Contains(t, out, "couch.rules[1]", errs)
}
