package operations

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// putInto writes a document without a rule into a database, which need not exist.
func putInto(t *testing.T, s *harness.Sidecar, database, id string) {
	t.Helper()
	address := "http://" + s.Couch + "/" + url.PathEscape(database) + "/" + url.PathEscape(id)
	r, err := http.NewRequest(http.MethodPut, address, strings.NewReader("{}"))
	require.NoError(t, err)
	s.World.SetCredentials(r)
	_, err = s.World.Send(r)
	require.NoError(t, err)
}

func TestDroppedResultNamesADatabaseWithASlash(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, harness.KeyedPolicy)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"x"}`)

	putInto(t, s, "shop/orders", "a")
	require.NoError(t, job.Ack(false))

	waitForLogs(t, s, "refused a request", `"database":"shop/orders"`)
	waitForLogs(t, s, "a result is lost", "a write to database shop/orders was refused")
}

func TestObserveModeNamesAWholeDocument(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, harness.KeyedPolicy, "FENCERIDER_MODE=observe")
	long := "https://example.com/" + strings.Repeat("é", 200)

	putInto(t, s, "shop/orders", long)
	putInto(t, s, "shop", strings.Repeat("€", 2000))

	waitForLogs(t, s, "would be refused", `"database":"shop/orders"`, `"document":"`+long+`"`)
	waitForLogs(t, s, "would be refused", `"document":"`+strings.Repeat("€", 4096/3)+`..."`)
}
