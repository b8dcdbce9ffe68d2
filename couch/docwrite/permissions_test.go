package docwrite

import (
	"bytes"
	"encoding/base64"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/leaseclient"
)

func TestRolesAreFetchedOnceAMinute(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		for i, c := range []struct {
			pause        time.Duration
			user         string
			asks, writer bool
		}{{0, "bob", true, true}, {0, "eve", true, false}, {time.Minute, "bob", false, true}, {1, "bob", true, true}} {
			time.Sleep(c.pause) // virtual time
			x := bobsWrite("doc", "", `{}`)
			x.Login = login(c.user)
			s.accepted(x)
			if calls := s.requests(); strings.Contains(calls, "_session") != c.asks || x.Plan.Writer != c.writer {
				t.Errorf("write %d: CouchDB has got %s, and the plan is %+v", i, calls, x.Plan)
			}
		}
	})
}

func TestRecentResponseReplacesTheAccessCheck(t *testing.T) {
	for name, c := range map[string]struct {
		// hears lets the cache hear the answer, and returns the write that follows.
		hears func(s *fixture) *Write
		keep  time.Duration
	}{
		"winner": {func(s *fixture) *Write {
			x := bobsWrite("doc", s.stored("doc"), `{}`)
			s.writer.Cache.RecordRead("db", "doc", "fence", x.Login, Document{Exists: true, Rev: x.Revision()})
			return x
		}, 10 * time.Second},
		"missing": {func(s *fixture) *Write {
			s.writer.Cache.RecordRead("db", "doc", "fence", login("bob"), Document{})
			return bobsWrite("doc", "", `{}`)
		}, 2 * time.Second},
		"chosen id": {func(s *fixture) *Write {
			s.expect(bobsWrite("other", "", `{}`), "Created")
			x := bobsWrite("doc", "", `{}`)
			x.GeneratedID = true
			return x
		}, 10 * time.Second},
	} {
		for _, pause := range []time.Duration{c.keep, c.keep + 1} {
			withFixture(t, func(t *testing.T, s *fixture) {
				x := c.hears(s)
				time.Sleep(pause) // virtual time
				s.expect(x, "Created")
				if calls := s.requests(); strings.Contains(calls, "GET doc") != (pause > c.keep) {
					t.Errorf("%s, after %s: CouchDB has got %s", name, pause, calls)
				}
			})
		}
	}
}

func TestWriteOfALoginThatCouchDBRefusesIsNotAccepted(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		for _, x := range []*Write{bobsWrite("new", "", `{}`), bobsWrite("old", s.stored("old"), `{}`)} {
			x.Login, x.Header = login("wrong"), login("wrong")
			if s.do(x); x.Accepted != nil {
				t.Errorf("the write of %s is accepted", x.ID)
			}
		}
	})
}

func TestCommitLogNeverContainsCredentials(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		encoded := strings.TrimPrefix(login("bob").Get("Authorization"), "Basic ")
		plain, err := base64.StdEncoding.DecodeString(encoded)
		require.NoError(t, err)
		for _, own := range []string{"admin", "bob"} {
			s.writer.SidecarAuth = login(own).Get("Authorization")
			if effect := s.accepted(bobsWrite("doc", "", `{}`)).Commit.Effect; bytes.Contains(effect, []byte(encoded)) || bytes.Contains(effect, plain) {
				t.Errorf("the log has %s", effect)
			}
		}
	})
}

func TestSidecarCredentialsReplaceExpiredOnes(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.before = func(call string, _ []byte) *http.Response {
			if call != "PUT doc" || s.server.SessionExpired {
				return nil
			}
			s.server.SessionExpired = true
			return couchtest.Error(http.StatusBadGateway, "gateway", "")
		}
		x := bobsWrite("doc", "", `{}`)
		x.Login, x.Header = login(couchtest.Session), login(couchtest.Session)
		s.do(x)
		if got, _ := s.gate.Outcome(x.Commit.ID); got != leaseclient.OutcomeConfirmed {
			t.Errorf("the commit ends as %q", got)
		}
	})
}
