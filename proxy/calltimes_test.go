package proxy

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/proxy/control"
)

func TestCallTimesCoverTheLastMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var times CallTimes
		times.Add("couchdb", 70*time.Millisecond)

		<-time.After(45 * time.Second)
		times.Add("couchdb", 5*time.Millisecond)
		times.Add("couchdb", 15*time.Millisecond)
		assert.Equal(t, control.CallStats{Count: 3, MeanMS: 30, SlowestMS: 70}, times.lastMinute()["couchdb"])

		<-time.After(15 * time.Second)
		assert.Equal(t, control.CallStats{Count: 2, MeanMS: 10, SlowestMS: 15}, times.lastMinute()["couchdb"])

		<-time.After(45 * time.Second)
		assert.Empty(t, times.lastMinute())
	})
}

func TestCallTimesExcludeFeeds(t *testing.T) {
	m := NewMetrics("test")
	couchdb := m.Transport("couchdb")(http.NewFileTransportFS(fstest.MapFS{}))

	for _, path := range []string{"/shop/mug", "/shop/_changes?feed=longpoll"} {
		answer, err := couchdb.RoundTrip(httptest.NewRequest(http.MethodGet, path, nil))
		require.NoError(t, err)
		answer.Body.Close()
	}

	assert.Equal(t, 1, m.Calls.lastMinute()["couchdb"].Count)
}
