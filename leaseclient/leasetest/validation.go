package leasetest

import (
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// AwaitValidation repeats a write until its result shows that a database of the tests' CouchDB uses a changed validation
// function.
//
// Waiting is not enough. CouchDB refreshes its cache of these functions in the background, and a shard that gets a write
// before that keeps the old ones until it is closed, or a design document changes. So each failure saves an empty one.
func AwaitValidation[C Condition](t testing.TB, database string, write C) {
	t.Helper()
	designs := ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL").JoinPath(database, "_design")
	Eventually(t, "CouchDB uses the changed validation function", func() error {
		met, reason := check(write)
		if met {
			return nil
		}
		target := designs.JoinPath(rand.Text()).String()
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPut, target, strings.NewReader("{}"))
		require.NoError(t, err)
		request.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusCreated, response.StatusCode, "save a design document")
		return errors.New("the write has another result" + reason)
	})
}
