package harness

import (
	"path/filepath"
	"strings"
	"testing"
)

// HintedPolicy has a comment at each place to which a hint can point.
const HintedPolicy = `version: 2
# the top level of the policy file
couch:
  rules:
    # a new rule at the top of couch.rules
    - database: "*"
      documents: "fenced-*"
      identity: {target_id: "{doc.t}"}
      # couch.rules[0]
rabbit:
  rules:
    # a new rule at the top of rabbit.rules
    - exchange: ""
      identity: {target_id: "{body.t}"}
      # rabbit.rules[0]
  acks: [{queue: "*-jobs", identity: {target_id: "{body.t}"}, acquire: on_delivery}]
`

// KeyedPolicy is HintedPolicy with a key in its rule for jobs.
var KeyedPolicy = HintedPolicy[:strings.Index(HintedPolicy, "  acks:")] + `  acks:
    # before rabbit.acks[0]
    - {queue: "*-jobs", key: t}
`

// StartWithPolicy starts a sidecar in a new world.
func StartWithPolicy(t *testing.T, text string, settings ...string) *Sidecar {
	t.Helper()
	w := NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	MustWrite(t, w.Policy, text)
	s := w.Start("plain", append(settings, "FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=20s")...)
	s.WaitReady()
	return s
}

// StartWithPool starts a sidecar whose lease pool acquires the leases that its workers' writes need.
func StartWithPool(w *World, more ...string) *Sidecar {
	w.T.Helper()
	if w.Policy == "" {
		w.WithPolicy("pool.yaml")
	}
	s := w.Start("guarded", more...)
	s.WaitReady()
	return s
}
