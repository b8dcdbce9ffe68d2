package manual

import (
	"net/http"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// acceptedTarget returns a terminal whose database has the target t1 and its acceptance. Its docker runs the file "on-stop".
func acceptedTarget(t *testing.T) (x *terminal, restart string) {
	t.Helper()
	leasetest.RequireTool(t, "jq", "--version")
	x = newTerminal(t)
	x.write("bin/docker", "#!/bin/sh\necho \"docker $*\"\n[ $2 != stop ] || sh on-stop")
	x.start("mkdir secrets fencerider; touch on-stop; chmod +x bin/docker").expectExit(0)
	x.write("secrets/couchdb_password", harness.Passwords(x.World)["couchdb-password"]+"\n")
	x.env = append(x.env, "COUCHDB_USER="+x.Couch.User.Username(), "db="+x.Couch.JoinPath(x.DB).String())
	x.Direct(http.MethodPut, "/t1", `{"dtype": "target"}`, http.StatusCreated)
	x.Direct(http.MethodPut, "/target-acceptance:1", `{"target_id": "t1", "status": "scheduled"}`, http.StatusCreated)
	script, err := filepath.Abs("deploy/starintel/restart-06163db.sh")
	require.NoError(t, err)
	return x, script + " http://" + x.Couch.Host + "/" + x.DB
}

func TestRestartOfStarIntelSavesWhatItDeletes(t *testing.T) {
	t.Parallel()
	x, restart := acceptedTarget(t)

	assert.Regexp(t, `(?s)stop star-server.*deleted 1 .*up -d star-server`, x.start(restart).expectSlowExit(0))
	x.Direct(http.MethodGet, "/target-acceptance:1", "", http.StatusNotFound)
	x.Direct(http.MethodGet, "/t1", "", http.StatusOK)

	x.start(restart).expectSlowExit(0, "up -d star-server")
	x.start("cat fencerider/acceptances-*.json | curl -f -H Content-Type:application/json -d @- $db/_bulk_docs").expectExit(0)
	assert.Contains(t, x.Direct(http.MethodGet, "/target-acceptance:1", "", http.StatusOK).Body, "scheduled")
}

func TestRestartOfStarIntelLosesNoTarget(t *testing.T) {
	t.Parallel()
	const orphan = `put target-acceptance:2 '{"target_id": "t2"}'` + "\n"
	const put = `put() { curl -fsS -X PUT -H Content-Type:application/json $db/$1 -d "$2"; }` + "\n"
	for name, c := range map[string]struct{ before, onStop, cause string }{
		"a target only in its acceptance": {before: orphan, cause: "t2"},
		"a deleted target":                {before: orphan + `put t2 '{"dtype": "target", "_deleted": true}'`, cause: "t2"},
		"another kind of document":        {before: orphan + `put t2 '{"dtype": "host"}'`, cause: "t2"},
		"an acceptance of another form":   {before: "put target-acceptance:2 {}", cause: "target-acceptance:2"},
		"a target during the stop":        {onStop: orphan, cause: "t2"},
		"no place to save":                {onStop: "rmdir fencerider", cause: "cannot save"},
		"a server that does not stop":     {onStop: "false", cause: "cannot stop"},
		"a refused deletion": {
			onStop: `put _design/no '{"validate_doc_update": "function() { throw({forbidden: \"no\"}) }"}'`, cause: "only 0 of 1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x, restart := acceptedTarget(t)
			x.start(put + c.before).expectExit(0)
			x.write("on-stop", put+c.onStop)

			if c.onStop == "" {
				assert.NotContains(t, x.start(restart).expectSlowExit(2, c.cause), "docker", "the server must keep running")
			} else {
				assert.NotContains(t, x.start(restart).expectSlowExit(1, c.cause), "up -d")
			}

			x.Direct(http.MethodGet, "/target-acceptance:1", "", http.StatusOK)
		})
	}
}
