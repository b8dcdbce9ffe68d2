package operations

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/e2e/harness"
)

// startRefused starts a sidecar whose CouchDB refuses and counts each login. The tests' real CouchDB may be too old for a lockout.
func startRefused(t *testing.T, status int, reason string) (s *harness.Sidecar, logins *atomic.Int32) {
	t.Helper()
	logins = new(atomic.Int32)
	couch := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, sent := r.BasicAuth(); sent {
			logins.Add(1)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(status)
			fmt.Fprintf(w, `{"error":"refused","reason":%q}`, reason)
		}
	}))
	t.Cleanup(couch.Close)
	address := "http://sidecar:mistyped@" + couch.Listener.Addr().String()
	settings := []string{"FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_COUCHDB_URL=" + address, "FENCERIDER_REGISTRY_URL=" + address}
	return harness.NewWorld(t).Start("plain", settings...), logins
}

func TestMistypedPasswordStaysBelowTheLockout(t *testing.T) {
	t.Parallel()
	const lockoutAt = 5
	s, logins := startRefused(t, http.StatusUnauthorized, client.WrongPassword)

	for range lockoutAt {
		harness.WaitForCommandOutput(s, "status", "- couchdb login refused", "password is wrong")
		res, err := http.Get("http://" + s.Couch + "/db/doc")
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
		require.Equal(t, http.StatusServiceUnavailable, res.StatusCode)
	}

	assert.Less(t, int(logins.Load()), lockoutAt)
}

func TestStatusNamesALockout(t *testing.T) {
	t.Parallel()
	s, _ := startRefused(t, http.StatusForbidden, client.LockedOut)

	const state = " login refused: CouchDB has locked the user out"
	harness.WaitForCommandOutput(s, "status", "- couchdb"+state, "- registry"+state)
}
