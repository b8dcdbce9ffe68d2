package manual

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// aloneAtCouchDB returns an address for --couchdb, at which a search finds no user of another test.
func (s *site) aloneAtCouchDB() string {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.Couch.Host})
	link := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var query map[string]json.RawMessage
		if r.URL.Path == "/_users/_find" && json.NewDecoder(r.Body).Decode(&query) == nil {
			query["selector"] = []byte(`{"$and":[{"name":{"$regex":"^` + s.user + `"}},` + string(query["selector"]) + `]}`)
			body, _ := json.Marshal(query)
			r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		}
		forward.ServeHTTP(w, r)
	}))
	s.T.Cleanup(link.Close)
	return s.Couch.User.Username() + "@" + link.Listener.Addr().String()
}

// createCouchUser creates a user with the password "secret".
func (s *site) createCouchUser(name, roles string) {
	s.couch("_users").Direct(http.MethodPut, "/org.couchdb.user:"+name,
		`{"name": "`+name+`", "type": "user", "password": "secret", "roles": `+roles+`}`, http.StatusCreated)
}

// tryWrite returns the status of a user's write to a database.
func (s *site) tryWrite(user, password, database string) string {
	return s.start("curl -so /dev/null -w '%{http_code}' -H Content-Type:application/json -d {} -u " + user + ":" + password +
		" http://couchdb.internal:5984/" + database).expectSlowExit(0)
}

// teams is a site with several deployments. Each has a directory, a user and a database with its letter.
type teams struct {
	*site
	couchdb string
}

func newTeams(t *testing.T) teams {
	t.Helper()
	s, _ := emptySite(t, "secret")
	s.Direct(http.MethodPut, "", "", http.StatusCreated) // the world deletes its own database
	t.Cleanup(func() {
		for _, team := range []string{"a", "b"} {
			_, _ = s.couch(s.DB+team).Do(s.CouchURLWithoutAuth(), http.MethodDelete, "", "")
		}
	})
	return teams{s, s.aloneAtCouchDB()}
}

func (s teams) setUp(team, options string) *script {
	return s.start("fencerider setup " + team + " --valkey valkey.internal:6379 --couchdb " + s.couchdb + s.ownOptions() + passwordFiles +
		" --user " + s.user + team + " --database " + s.DB + team + " " + options)
}

func (s teams) tryWriteTo(team, databaseOf string) string {
	return s.tryWrite(s.user+team, s.read(s.dir+"/"+team+"/couchdb-password"), s.DB+databaseOf)
}

func TestTeamsCannotWriteToEachOthersDatabases(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	s.setUp("a", "").expectSlowExit(0, "created with the role")

	s.setUp("b", "").expectSlowExit(0, "created without the role")
	repeated := s.setUp("a", "").expectSlowExit(0) + s.setUp("b", "").expectSlowExit(0)

	assert.NotRegexp(t, "created|added|[ab]: (stays open|is also accessible)", repeated)
	for pair, status := range map[[2]string]string{{"a", "a"}: "201", {"a", "b"}: "403", {"b", "a"}: "403", {"b", "b"}: "201"} {
		assert.Equal(t, status, s.tryWriteTo(pair[0], pair[1]), "the user of %s in the database of %s", pair[0], pair[1])
	}
}

// joinsOtherTeams begins the warning about a shared namespace.
const joinsOtherTeams = "already existed and might be shared with other sidecars"

func TestSetupWarnsOfANamespaceWhoseWritesItsUserCannotFinish(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	assert.NotContains(t, s.setUp("a", "").expectSlowExit(0), joinsOtherTeams)

	for _, options := range []string{"--dry-run", "", ""} {
		s.setUp("b", options).expectSlowExit(0, joinsOtherTeams, "cannot write to the databases", "--set FENCERIDER_NAMESPACE=", "each other's databases")
	}
	assert.NotContains(t, s.setUp("a", "").expectSlowExit(0), joinsOtherTeams)

	// The second team takes the namespace that the manual gives it.
	own := regexp.MustCompile("A second team\n[^#]*`(--set FENCERIDER_NAMESPACE=fencerider-)NAME`").FindStringSubmatch(s.read("docs/setup.md"))
	require.NotNil(t, own)
	s.env = append(s.env, "FENCERIDER_NAMESPACE=")
	for range 2 {
		assert.NotContains(t, s.setUp("b", own[1]+"b").expectSlowExit(0, "namespace fencerider-b"), joinsOtherTeams)
	}
}

func TestSetupWarnsOfAnotherTeamsExchanges(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	broker := harness.NewDedicatedBroker(t, "", "")
	options := "--rabbitmq " + broker.URL.Host + " --rabbitmqctl '" + strings.Fields(s.rabbitmqctl)[0] + " ctl " + broker.Dir() + "' --exchanges "
	s.setUp("a", options+"orders").expectSlowExit(0)

	s.setUp("b", options+"invoices").expectSlowExit(0, "publish to all exchanges that the users "+s.user+"a can")

	assert.NotContains(t, s.setUp("b", options+"orders --database "+s.DB+"a").expectSlowExit(0), joinsOtherTeams)
}

func TestSetupSaysWhereTeamsShareADatabase(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	s.setUp("a", "").expectSlowExit(0)

	s.setUp("b", "--database "+s.DB+"a").expectSlowExit(0, `the role also gives it access to the databases of "`+s.user+`a"`)
	s.setUp("a", "").expectSlowExit(0, "database "+s.DB+`a: is also accessible to "`+s.user+`b"`)

	assert.Equal(t, "201", s.tryWriteTo("a", "a"))
	assert.Equal(t, "201", s.tryWriteTo("b", "a"))
}

func TestLaterUserGetsTheRoleThatItsDatabaseAdmits(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	s.setUp("a", "").expectSlowExit(0)
	own := s.couch(s.DB + "b")
	own.Direct(http.MethodPut, "", "", http.StatusCreated)
	own.Direct(http.MethodPut, "/_security", `{"members": {"roles": ["fencerider"]}}`, http.StatusOK)
	own.Direct(http.MethodPut, "/_design/own", `{"validate_doc_update":
		"function (doc, old, user) { if (user.roles.indexOf('fencerider') < 0) throw({forbidden: 'role'}) }"}`, http.StatusCreated)

	s.setUp("b", "").expectSlowExit(0, "the role also gives it access to the databases of")

	assert.Equal(t, "201", s.tryWriteTo("b", "b"))
}

func TestSetupKeepsEveryWriterOfADatabase(t *testing.T) {
	t.Parallel()
	for user, c := range map[string]struct{ roles, security string }{
		"worker":            {`[]`, `{"members": {"names": ["worker"]}}`},
		"fencerider-worker": {`[]`, `{"members": {"roles": ["_admin"]}, "admins": {"names": ["fencerider-worker"]}}`},
		"with-our-role":     {`["fencerider-reader"]`, `{"members": {"roles": ["fencerider-reader"]}}`},
	} {
		t.Run(user, func(t *testing.T) {
			t.Parallel()
			s := newTeams(t)
			// These names are fixed, so an earlier run may have created the user.
			_, _ = s.couch("_users").Do(s.CouchURLWithoutAuth(), http.MethodPut, "/org.couchdb.user:"+user,
				`{"name": "`+user+`", "type": "user", "password": "secret", "roles": `+c.roles+`}`)
			s.couch(s.DB+"a").Direct(http.MethodPut, "", "", http.StatusCreated)
			s.couch(s.DB+"a").Direct(http.MethodPut, "/_security", c.security, http.StatusOK)

			s.setUp("a", "").expectSlowExit(0)

			assert.Equal(t, "201", s.tryWrite(user, "secret", s.DB+"a"))
			assert.Equal(t, "201", s.tryWriteTo("a", "a"))
		})
	}
}

func TestSetupAdvisesNoRecoveryOfAHealthyNamespace(t *testing.T) {
	t.Parallel()
	s := newTeams(t)
	s.setUp("a", "").expectSlowExit(0)
	// The first lease gives the registry an entry.
	s.start("fencerider exec --env-file a/fencerider.env --target one -- true").expectSlowExit(0)

	s.setUp("b", "--dry-run").expectSlowExit(0, "-manual: unchanged")

	ownValkey := " --valkey " + emptyValkey(t, "secret").address
	for _, options := range []string{"--dry-run", ""} {
		assert.NotContains(t, s.setUp("b", options+ownValkey).expectSlowExit(1, "--set FENCERIDER_NAMESPACE="), "fencerider recover")
	}
	s.env = append(s.env, "FENCERIDER_NAMESPACE=", "FENCERIDER_ADMIN_LISTEN="+harness.FreeAddr(t))
	s.setUp("b", ownValkey+" --set FENCERIDER_NAMESPACE=fencerider-b").expectSlowExit(0, "namespace fencerider-b was created")
}
