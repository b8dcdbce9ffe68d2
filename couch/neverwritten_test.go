package couch

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/docwrite"
)

// mockCouch is a server with a living document, a deleted one, and one that is missing in its answers.
// It records the ids that _all_docs was asked for.
type mockCouch struct {
	server, diff string
	code         int
	asked        []string
}

// ServeHTTP implements [http.Handler].
func (d *mockCouch) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Server", d.server)
	w.Header().Set("Content-Type", "application/json")
	switch {
	case strings.HasSuffix(r.URL.Path, "/_shards"):
		_, _ = w.Write([]byte(`{"shards":{"0-f":["a"]}}`))
	case strings.HasSuffix(r.URL.Path, "/_revs_diff"):
		w.WriteHeader(d.code)
		_, _ = w.Write([]byte(d.diff))
	case strings.HasSuffix(r.URL.Path, "/_all_docs"):
		var body struct{ Keys []string }
		_ = json.NewDecoder(r.Body).Decode(&body)
		d.asked = body.Keys
		rows := map[string]string{
			"lives":   `{"id":"lives","key":"lives","value":{"rev":"1-a"},"doc":{"_id":"lives","_rev":"1-a"}}`,
			"deleted": `{"id":"deleted","key":"deleted","value":{"rev":"2-b","deleted":true},"doc":null}`,
		}
		var out []string
		for _, k := range body.Keys {
			row := rows[k]
			if row == "" {
				row = `{"key":"` + k + `","error":"not_found"}`
			}
			out = append(out, row)
		}
		_, _ = w.Write([]byte(`{"rows":[` + strings.Join(out, ",") + `]}`))
	case r.Method == http.MethodPut:
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte(`{"ok":true}`))
	default:
		_, _ = w.Write([]byte(`{"ok":true}`))
	}
}

func TestOnlyNeverWrittenDocumentCountsAsNew(t *testing.T) {
	t.Parallel()
	const missing = `"missing":["` + docwrite.HighRev + `"]`
	const known = `"lives":{` + missing + `,"possible_ancestors":["1-a"]},"deleted":{` + missing + `,"possible_ancestors":["2-b"]}`
	all := []string{"lives", "deleted", "never"}
	for _, c := range []struct {
		name, server, diff string
		code               int
		asked              []string
	}{
		{"CouchDB tells", "CouchDB/3.5.2 (Erlang OTP/25)", `{` + known + `,"never":{` + missing + `}}`, 200, []string{"lives", "deleted"}},
		{"another server's silence says nothing", "PouchDB", `{` + known + `,"never":{` + missing + `}}`, 200, all},
		{"a document that is not in the answer", "CouchDB/3.5.2", `{` + known + `}`, 200, all},
		{"another revision than was asked for", "CouchDB/3.5.2", `{"never":{"missing":[]}}`, 200, all},
		{"no right to ask", "CouchDB/3.5.2", `{"error":"forbidden"}`, 403, all},
		{"no JSON", "CouchDB/3.5.2", `<html>`, 200, all},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := &mockCouch{server: c.server, diff: c.diff, code: c.code}
			srv := httptest.NewServer(d)
			t.Cleanup(srv.Close)
			u, err := url.Parse(srv.URL)
			require.NoError(t, err)
			s := setupAt(t, u)
			found, err := s.h.upstream.FetchWinners(t.Context(), s.h.cache, s.db, all, "fence", http.Header{})
			require.NoError(t, err)
			if !slices.Equal(d.asked, c.asked) {
				t.Errorf("looked at %v, want %v", d.asked, c.asked)
			}
			if doc := found["never"]; doc == nil || doc.Exists {
				t.Errorf("never: %+v", doc)
			}
			if doc := found["lives"]; doc == nil || !doc.Exists {
				t.Errorf("lives: %+v", doc)
			}
			// The stamp of a tombstone can matter, so a tombstone is read by itself.
			if doc := found["deleted"]; doc != nil {
				t.Errorf("deleted: %+v", doc)
			}
		})
	}
}
