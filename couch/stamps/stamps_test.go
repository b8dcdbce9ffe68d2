package stamps_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/stamps"
	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestReadReturnsAllStampsOrFails reads a real database of more than one page by way of a
// proxy that spoils the answers. A stamp that is passed over in silence would let a recovery open
// a namespace too low.
func TestReadReturnsAllStampsOrFails(t *testing.T) {
	const stamped = 1200
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	db := strings.ToLower(strings.ReplaceAll(leaseclient.NewID("r"), "_", "-"))
	do := func(method, path, body string) {
		t.Helper()
		r, err := http.NewRequest(method, u.JoinPath(db).String()+path, strings.NewReader(body))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/json")
		res, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		defer res.Body.Close()
		require.Less(t, res.StatusCode, 300, "%s: %s %s", method, path, res.Status)
	}
	// With several shards, the same page seldom ends at the same place twice.
	do(http.MethodPut, "?q=1", "")
	defer do(http.MethodDelete, "", "")
	docs := []string{`{"_id":"plain"}`, `{"_id":"other","fence":"of wood"}`}
	for i := range stamped {
		docs = append(docs, fmt.Sprintf(`{"_id":"d%d","_deleted":%v,"fence":{"lock_key":"k","lease_id":"l","commit_id":"c","fencing_token":%d}}`, i, i%2 == 0, i+1))
	}
	do(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`)

	refusal := errors.New("the audit is full")
	for name, tc := range map[string]struct {
		ask   func(r *http.Request)
		spoil func(body []byte) []byte
		stop  error
		ok    bool
	}{
		"sound":       {ok: true},
		"cut off":     {spoil: func(b []byte) []byte { return b[:len(b)/2] }},
		"no document": {spoil: func(b []byte) []byte { return bytes.Replace(b, []byte(`"doc":{`), []byte(`"doc":7,"not":{`), 1) }},
		"in circles": {ask: func(r *http.Request) {
			q := r.URL.Query()
			q.Set("since", "0")
			r.URL.RawQuery = q.Encode()
		}},
		"elsewhere": {ask: func(r *http.Request) { r.URL.Path = "/" + db + "-absent/_changes" }},
		"stopped":   {stop: refusal},
	} {
		t.Run(name, func(t *testing.T) {
			front := httptest.NewServer(&httputil.ReverseProxy{
				Rewrite: func(r *httputil.ProxyRequest) {
					r.SetURL(&url.URL{Scheme: u.Scheme, Host: u.Host})
					r.Out.Header.Set("Accept-Encoding", "identity")
					if tc.ask != nil {
						tc.ask(r.Out)
					}
				},
				ModifyResponse: func(r *http.Response) error {
					b, err := io.ReadAll(r.Body)
					if err == nil && tc.spoil != nil {
						b = tc.spoil(b)
					}
					r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(b)), -1
					r.Header.Del("Content-Length")
					return err
				},
			})
			defer front.Close()
			way := *u
			way.Host = strings.TrimPrefix(front.URL, "http://")
			seen := map[uint64]bool{}
			server := client.New(&way, client.Options{})
			defer server.Close()
			err := stamps.Read(t.Context(), server, []string{db}, "fence", func(s recovery.Stamp) error {
				seen[s.Token] = true
				return tc.stop
			})
			if (err == nil) != tc.ok || tc.ok && len(seen) != stamped || tc.stop != nil && !errors.Is(err, tc.stop) {
				t.Errorf("%d stamps: %v", len(seen), err)
			}
		})
	}
}
