package operations

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestDoctorAdvisesAGuardThatSuitsThePolicy(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	check := "couchdb: database " + w.DB + ": guard"
	examine := func(rules string, flags ...string) map[string]harness.Finding {
		harness.MustWrite(t, w.Policy, "{version: 2, couch: {"+rules+"}}")
		by, _ := harness.Doctor(w, []string{"FENCERIDER_POLICY_FILE=" + w.Policy}, append(flags, "--database", w.DB)...)
		return by
	}
	follow := func(advice string) {
		require.NotEmpty(t, advice)
		command, _, _ := strings.Cut(advice, ",")
		out, err := w.Command(nil, strings.Fields(command)[1:]...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	const exempt = `rules: [{database: "*", documents: "note:*", fence: off}, {database: "*", key: id}]`

	harness.AssertFinding(t, examine(exempt), check, "warning", "no guard is installed", "guard install "+w.DB+" --adopt,")

	follow("fencerider guard install --late --skew 5s " + w.DB)
	harness.AssertFinding(t, examine(`rules: [{database: "*", key: id, locks: shared}]`), check, "warning", "may refuse", "--shared --late")
	harness.AssertFinding(t, examine(`unmatched: pass`), check, "warning", "may refuse", "--adopt --late")
	harness.AssertFinding(t, examine(`rules: [{database: "*", key: id, unidentified: pass}]`), check, "warning", "may refuse", "--adopt --late")
	by := examine(exempt)
	harness.AssertFinding(t, by, check, "failed", "refuses documents", "--adopt --late --skew 5s,")

	follow(by[check].Do)
	worker := harness.FakeCouchDB(t, map[string]string{"/_session": `{"ok":true,"userCtx":{"name":"worker"}}`, "/" + w.DB: `{"db_name":"results"}`})
	by = examine(exempt, "--worker-couchdb-url", worker)
	harness.AssertFinding(t, by, check, "ok", "installed", "")
	harness.AssertFinding(t, by, "going round: couchdb: "+w.DB, "warning", "only documents that have a stamp", "COUCH_LOGIN")

	s := w.Start("plain")
	s.WaitReady()
	assert.Equal(t, http.StatusCreated, harness.SendThrough(s, http.MethodPut, "/note:1", `{}`).Code)
}
