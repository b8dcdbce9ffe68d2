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

// flightLog records the groups that were sent. Each of them takes some time.
type flightLog struct {
	mu    sync.Mutex
	takes time.Duration
	sizes []int
}

// send is a request of the test.
func (f *flightLog) send(group []*int) {
	f.mu.Lock()
	f.sizes = append(f.sizes, len(group))
	f.mu.Unlock()
	time.Sleep(f.takes) // virtual time
	for _, n := range group {
		*n++
	}
}

func TestCallsThatWaitShareARequest(t *testing.T) {
	for _, c := range []struct {
		name  string
		takes time.Duration
		calls int
		size  int
		sizes []int
		// within is the time until the last call has its answer.
		within time.Duration
	}{
		{"a single call waits for nobody", time.Second, 1, 1, []int{1}, time.Second},
		{"those that wait go together", 10 * time.Millisecond, 12, 1, []int{1, 11}, 20 * time.Millisecond},
		{"nobody waits long for a slow server", time.Second, 12, 1, []int{1, 11}, time.Second + sharePatience},
		{"a group has a bound", 10 * time.Millisecond, 1 + shareCalls + 5, 1, []int{1, shareCalls, 5}, 30 * time.Millisecond},
		{"so have its bytes", 10 * time.Millisecond, 4, shareBytes/2 + 1, []int{1, 1, 1, 1}, 40 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var s sharing[int]
				f := &flightLog{takes: c.takes}
				answers, start := make([]int, c.calls), time.Now()
				var group sync.WaitGroup
				for i := range answers {
					group.Go(func() { s.do(shareKey{}, &answers[i], c.size, f.send) })
					synctest.Wait()
				}
				group.Wait()
				if took := time.Since(start); took > c.within {
					t.Errorf("the last answer came after %s, want %s", took, c.within)
				}
				if !slices.Equal(f.sizes, c.sizes) {
					t.Errorf("groups of %v, want %v", f.sizes, c.sizes)
				}
				if slices.ContainsFunc(answers, func(n int) bool { return n != 1 }) {
					t.Errorf("answers: %v", answers)
				}
				if len(s.latest) != 0 {
					t.Error("a group is left")
				}
			})
		})
	}
}

// TestASlowRequestHoldsUpOneGroup: later calls wait for the next request.
func TestASlowRequestHoldsUpOneGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s sharing[int]
		var group sync.WaitGroup
		defer group.Wait()
		slow, quick := &flightLog{takes: time.Hour}, &flightLog{takes: time.Millisecond}
		group.Go(func() { s.do(shareKey{}, new(int), 1, slow.send) })
		synctest.Wait()
		for i, want := range []time.Duration{sharePatience + time.Millisecond, time.Millisecond} {
			start := time.Now()
			s.do(shareKey{}, new(int), 1, quick.send)
			if took := time.Since(start); took != want {
				t.Errorf("call %d took %s, want %s", i, took, want)
			}
		}
	})
}

// lookWay answers _revs_diff, and records who has asked for which documents.
type lookWay struct {
	mu    sync.Mutex
	asked map[string][]string
	// fails answers a group with an error.
	fails bool
	// surplus adds a document to the answer that nobody has asked for.
	surplus bool
}

// RoundTrip implements [http.RoundTripper].
func (l *lookWay) RoundTrip(r *http.Request) (*http.Response, error) {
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

// TestOneQuestionForEachDocument: an answer for another document is left out.
func TestOneQuestionForEachDocument(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := &lookWay{asked: make(map[string][]string), surplus: true}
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

// TestQuestionsAreSharedWithinALogin: an answer to one user tells nothing about the rights of
// another user.
func TestQuestionsAreSharedWithinALogin(t *testing.T) {
	for _, fails := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			way := &lookWay{asked: make(map[string][]string), fails: fails}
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
