package docwrite

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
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
	if strings.HasSuffix(r.URL.Path, "/_shards") {
		return shardsOn("a"), nil
	}
	if r.Method == http.MethodGet {
		time.Sleep(time.Millisecond) // virtual time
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
		c := &Client{Couch: client.Couch{URL: &url.URL{Scheme: "http", Host: "couch"}, Transport: way}}
		ids := []string{"ü/<b>", "a", "a", `"`}
		leaves, err := c.leafRevisions(t.Context(), "db", ids, login("bob"))
		if assert.NoError(t, err) {
			assert.Len(t, leaves, 3)
			assert.Equal(t, []string{"ü/<b>", "a", "a", `"`}, ids, "%v", leaves)
		}
		for id, revs := range leaves {
			assert.Equal(t, []string{"1-" + id}, revs, id)
		}
	})
}

// TestWinnerQueriesAreSharedWithinALogin: an answer to one user tells nothing about the rights of
// another user.
func TestWinnerQueriesAreSharedWithinALogin(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			way := &revsDiffServer{asked: make(map[string][]string), fails: fails}
			w := &Writer{Client: &Client{Couch: client.Couch{URL: &url.URL{Scheme: "http", Host: "couch"}, Transport: way}}, Cache: NewCache()}
			var group sync.WaitGroup
			for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
				for _, user := range []string{"bob", "eve"} {
					for _, database := range []string{"one", "two"} {
						id := user + database + name
						group.Go(func() {
							d, err := w.winnerBeforeCreate(t.Context(), &Write{Payload: Payload{Database: database, ID: id}, Login: login(user)})
							if assert.NoError(t, err, id) {
								assert.Equal(t, id, d.Rev.Hash, "%v", d)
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

// queueBehind holds the request with the given name, starts the calls in order while that request is under way, and
// lets it go after a pause. The first call must send that request. bulk, when set, answers every _bulk_docs.
func (s *fixture) queueBehind(held string, pause time.Duration, bulk *http.Response, calls ...func()) (early, late string) {
	release := make(chan struct{})
	s.before = func(call string, _ []byte) *http.Response {
		switch call {
		case held:
			<-release
		case "POST _bulk_docs":
			return bulk
		}
		return nil
	}
	s.requests()
	var group sync.WaitGroup
	for _, call := range calls {
		group.Go(call)
		synctest.Wait()
	}
	time.Sleep(pause) // virtual time
	synctest.Wait()
	early = s.requests()
	close(release)
	group.Wait()
	return early, s.requests()
}

func TestQueriesWaitForThePreviousOneFor50ms(t *testing.T) {
	for pause, want := range map[time.Duration][2]string{
		50*time.Millisecond - 1: {"GET a", "GET _shards, POST _revs_diff, GET old"},
		50 * time.Millisecond:   {"GET a, GET _shards, POST _revs_diff, GET old", ""},
	} {
		withFixture(t, func(t *testing.T, s *fixture) {
			s.stored("old")
			asks := func(id string) func() {
				return func() {
					if d, err := s.writer.winnerBeforeCreate(t.Context(), bobsWrite(id, "", `{}`)); assert.NoError(t, err, id) {
						if assert.NotNil(t, d, id) {
							assert.Equal(t, id == "old", d.Exists, "%s: %+v", id, d)
						}
					}
				}
			}
			if early, late := s.queueBehind("GET a", pause, nil, asks("a"), asks("b"), asks("old")); [2]string{early, late} != want {
				t.Errorf("within %s CouchDB has got %q, and then %q; want %q", pause, early, late, want)
			}
		})
	}
}

// sends returns a call that sends an accepted write, and expects a status. Zero means no answer.
func (s *fixture) sends(x *Write, want int) func() {
	return func() {
		got := 0
		if a := s.writer.send(s.t.Context(), x); a != nil {
			got = a.Status
		}
		if got != want {
			s.t.Errorf("%s gets the status %d, want %d", x.ID, got, want)
		}
	}
}

func TestOnlyCreationsOfOneLoginShareARequest(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		eves := bobsWrite("eves", "", `{}`)
		eves.Login, eves.Header = login("eve"), login("eve")
		var calls []func()
		for _, x := range []*Write{bobsWrite("a", "", `{}`), bobsWrite("b", "", `{}`), bobsWrite("old", s.stored("old"), `{}`), eves, bobsWrite("c", "", `{}`)} {
			calls = append(calls, s.sends(s.accepted(x), http.StatusCreated))
		}
		if early, late := s.queueBehind("PUT a", 0, nil, calls...); early != "PUT a, PUT old, PUT eves" || late != "POST _bulk_docs" {
			t.Errorf("CouchDB has got %q, and then %q", early, late)
		}
	})
}

func TestLateCreationIsLeftOutOfItsGroup(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		a, b, late := s.accepted(bobsWrite("a", "", `{}`)), s.accepted(bobsWrite("b", "", `{}`)), s.accepted(bobsWrite("late", "", `{}`))
		late.Accepted = fence.NewAccepted(late.Commit, late.Accepted.Stamp, s, 5*time.Millisecond, "")
		s.queueBehind("PUT a", 10*time.Millisecond, nil, s.sends(a, http.StatusCreated), s.sends(b, http.StatusCreated), s.sends(late, 0))
		if s.server.Docs["late"] != nil {
			t.Error("the late creation is stored")
		}
	})
}

func TestUnclearGroupResponseLeavesEachCreationInDoubt(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		var calls []func()
		for _, id := range []string{"a", "b", "c"} {
			calls = append(calls, func() {
				x := bobsWrite(id, "", `{}`)
				s.do(x)
				if got, _ := s.gate.Outcome(x.Commit.ID); got != leaseclient.OutcomeConfirmed {
					t.Errorf("the commit of %s ends as %q", id, got)
				}
			})
		}
		s.queueBehind("PUT a", 0, couchtest.Error(http.StatusBadGateway, "gateway", ""), calls...)
		if left := s.gate.Abandoned(); len(left) != 2 {
			t.Errorf("settlement has got %v, want the two creations of the group", left)
		}
	})
}
