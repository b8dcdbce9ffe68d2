package docwrite

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/starintel/fencerider/couch/couchtest"
)

// revsDiffServer answers _revs_diff, and records who has asked for which documents.
type revsDiffServer struct {
	mu    sync.Mutex
	asked map[string][]string
	// fails answers a group with an error.
	fails bool
	// surplus adds a document to the answer that nobody has asked for.
	surplus bool
}

// RoundTrip implements [http.RoundTripper].
func (l *revsDiffServer) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet {
		time.Sleep(time.Millisecond)
		return couchtest.Reply(http.StatusOK, json.RawMessage(`[{"ok":{"_rev":"1-`+r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]+`"}}]`)), nil
	}
	time.Sleep(10 * time.Millisecond) // virtual time
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	b, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	var ask map[string][]string
	if err := json.Unmarshal(b, &ask); err != nil {
		return nil, err
	}
	if l.fails && len(ask) > 1 {
		return nil, errCut
	}
	user, _, _ := r.BasicAuth()
	l.mu.Lock()
	defer l.mu.Unlock()
	rows := make(map[string]any)
	for id, revs := range ask {
		l.asked[user+r.URL.Path] = append(l.asked[user+r.URL.Path], id)
		rows[id] = map[string][]string{"missing": revs, "possible_ancestors": {"1-" + id}}
	}
	if l.surplus {
		rows["surplus"] = map[string][]string{"missing": {HighRev}}
	}
	return couchtest.Reply(http.StatusOK, rows), nil
}

// TestWinnerIsQueriedOnceForEachDocument: an answer for another document is left out.
func TestWinnerIsQueriedOnceForEachDocument(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := &revsDiffServer{asked: make(map[string][]string), surplus: true}
		c := &Client{Base: &url.URL{Scheme: "http", Host: "couch"}, Transport: way}
		ids := []string{"ü/<b>", "a", "a", `"`}
		leaves, err := c.leafRevisions(t.Context(), "db", ids, login("bob"))
		if err != nil || len(leaves) != 3 || !slices.Equal(ids, []string{"ü/<b>", "a", "a", `"`}) {
			t.Errorf("%v %v", leaves, err)
		}
		for id, revs := range leaves {
			if !slices.Equal(revs, []string{"1-" + id}) {
				t.Errorf("%s: %q", id, revs)
			}
		}
	})
}

// TestWinnerQueriesAreSharedWithinALogin: an answer to one user tells nothing about the rights of
// another user.
func TestWinnerQueriesAreSharedWithinALogin(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			way := &revsDiffServer{asked: make(map[string][]string), fails: fails}
			w := &Writer{Client: &Client{Base: &url.URL{Scheme: "http", Host: "couch"}, Transport: way}, Cache: NewCache()}
			var group sync.WaitGroup
			for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
				for _, user := range []string{"bob", "eve"} {
					for _, database := range []string{"one", "two"} {
						id := user + database + name
						group.Go(func() {
							d, err := w.winnerBefore(t.Context(), &Write{Effect: Effect{Database: database, ID: id}, Login: login(user)})
							if err != nil || d.Rev.Hash != id {
								t.Errorf("%s: %v %v", id, d, err)
							}
						})
					}
				}
			}
			group.Wait()
			if !fails && len(way.asked) != 4 {
				t.Errorf("shared questions: %v", way.asked)
			}
			for who, ids := range way.asked {
				user, database, _ := strings.Cut(strings.TrimSuffix(who, "/_revs_diff"), "/")
				for _, id := range ids {
					if !strings.HasPrefix(id, user+database) {
						t.Errorf("%s has asked for %s", who, id)
					}
				}
			}
		})
	}
}
