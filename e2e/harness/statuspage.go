package harness

import (
	"html"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// PageFor loads a sidecar's status page once, with a query and the header Host.
func PageFor(t *testing.T, s *Sidecar, host, query string) Response {
	t.Helper()
	r, err := http.NewRequest(http.MethodGet, "http://"+s.Admin+"/"+query, nil)
	require.NoError(t, err)
	r.Host = host
	a, err := s.World.Send(r)
	require.NoError(t, err)
	return a
}

// WaitForPageText loads a sidecar's status page until it has a text.
func WaitForPageText(t *testing.T, s *Sidecar, text string) (page string) {
	t.Helper()
	leasetest.Eventually(t, "the status page says "+text, func() bool {
		answer, err := http.Get("http://" + s.Admin + "/")
		if err != nil {
			return false
		}
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		page = html.UnescapeString(string(body))
		return err == nil && strings.Contains(page, text)
	})
	return page
}

// RowWith returns the text of the first row of a page's tables that has a piece of HTML.
func RowWith(page, piece string) string {
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "<tr>") && strings.Contains(line, piece) {
			return strings.Join(strings.Fields(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(line, " ")), " ")
		}
	}
	return ""
}
