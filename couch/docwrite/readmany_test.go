package docwrite

import (
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/couchtest"
)

// shardsOn is the response to _shards for a database on some nodes.
func shardsOn(nodes ...string) *http.Response {
	return couchtest.Reply(http.StatusOK, map[string]map[string][]string{"shards": {"0-f": nodes}})
}

// asCluster gives the scene's database three replicas, and fixed responses to some calls.
func (s *fixture) asCluster(responses map[string]string) {
	s.before = func(call string, _ []byte) *http.Response {
		if call == "GET _shards" {
			return shardsOn("a", "b", "c")
		}
		if body, found := responses[call]; found {
			return couchtest.Reply(http.StatusOK, json.RawMessage(body))
		}
		return nil
	}
}

func TestReplicasAreCountedOnceIn10s(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		hasOne := func(database string, response *http.Response) bool {
			s.before = func(string, []byte) *http.Response { return response }
			return s.writer.Client.HasOneReplica(t.Context(), s.writer.Cache, database, login("bob"))
		}
		assert.False(t, hasOne("db", couchtest.Error(404, "not_found", "Database does not exist.")))
		assert.False(t, hasOne("db", couchtest.Error(403, "forbidden", "no")))
		assert.True(t, hasOne("db", shardsOn("a")), "a failure is not remembered")
		assert.False(t, hasOne("other", shardsOn("a", "b")))

		s.requests()
		time.Sleep(10 * time.Second) // virtual time
		assert.True(t, hasOne("db", nil))
		assert.False(t, hasOne("other", nil))
		assert.Empty(t, s.requests())

		time.Sleep(time.Millisecond) // virtual time
		assert.False(t, hasOne("db", shardsOn("a", "b", "c")), "the database has grown, or was created again")
	})
}

func TestSharedLookupInAClusterAsksAQuorum(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.asCluster(map[string]string{
			"POST _all_docs": `{"rows":[{"key":"new","error":"not_found"},{"key":"missed","id":"missed","value":{"rev":"1-a"}}]}`,
		})
		group := []*winnerQuery{{Write: bobsWrite("new", "", `{}`), ctx: t.Context()}, {Write: bobsWrite("missed", "", `{}`), ctx: t.Context()}}

		s.writer.queryCoalesced(group)

		assert.Equal(t, &Document{}, group[0].winner)
		assert.Nil(t, group[1].winner)
		assert.Equal(t, "GET _shards, POST _all_docs", s.requests())
	})
}

func TestDocumentsOfAnAbsentNodeAreNotTakenForMissing(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		const noLeaves = `{"missing":["` + HighRev + `"]}`
		s.before = func(call string, _ []byte) *http.Response {
			switch call {
			case "GET _shards":
				return couchtest.Reply(http.StatusOK, json.RawMessage(`{"shards":{"0-7":["up"],"8-f":["down"]}}`))
			case "POST _revs_diff":
				return couchtest.Reply(http.StatusOK, json.RawMessage(`{"a":`+noLeaves+`,"b":`+noLeaves+`}`))
			}
			return couchtest.Error(http.StatusPreconditionFailed, "nodedown", "progress not possible")
		}
		group := []*winnerQuery{{Write: bobsWrite("a", "", `{}`), ctx: t.Context()}, {Write: bobsWrite("b", "", `{}`), ctx: t.Context()}}

		found, err := s.writer.Client.FetchWinners(t.Context(), s.writer.Cache, "db", []string{"a", "b"}, "fence", login("bob"))
		s.writer.queryCoalesced(group)

		require.NoError(t, err, "the documents may be on the other node")
		assert.Empty(t, found, "each document is read by itself")
		assert.Nil(t, group[0].winner)
		assert.True(t, s.writer.Client.HasOneReplica(t.Context(), s.writer.Cache, "db", login("bob")), "no replica can lag")
	})
}

func TestSystemDatabaseOfAClusterIsReadOneByOne(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.asCluster(nil)

		found, err := s.writer.Client.FetchWinners(t.Context(), s.writer.Cache, "_users", []string{"a"}, "fence", login("bob"))

		require.NoError(t, err)
		assert.Empty(t, found)
		assert.Equal(t, "GET _shards", s.requests())
	})
}

func TestValidationFunctionsOfAClusterAreReadFromAQuorum(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.asCluster(map[string]string{
			"GET _all_docs": `{"rows":[{"id":"_design/changed","doc":{}},{"id":"_design/deleted","doc":{"validate_doc_update":"?"}}]}`,
			"GET changed":   `{"validate_doc_update":"function (doc, stored, user) { user.name }"}`,
		})

		v, err := s.writer.Client.Validation(t.Context(), "db", login("bob"))

		require.NoError(t, err)
		assert.Equal(t, []string{"_design/changed", "_design/deleted"}, v.ByUser)
	})
}
