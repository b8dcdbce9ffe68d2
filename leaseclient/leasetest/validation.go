package leasetest

import (
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// AwaitValidation waits for a changed validate_doc_update function to take effect in a database of
// the test CouchDB server. It calls write repeatedly, and write must report whether it observed the
// new behavior.
//
// Waiting alone isn't enough. CouchDB refreshes its cache of validation functions in the
// background. A shard that receives a write before the refresh continues to use the old functions
// until the shard is closed or a design document changes. AwaitValidation therefore saves an empty
// design document after each failed check.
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
		return errors.New("the write does not have the expected result yet" + reason)
	})
}
