package rabbitmq

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAPIRootDropsAFinalAPIUnlessItIsThePathPrefix(t *testing.T) {
	for _, c := range []struct{ prefix, given string }{
		{"", ""}, {"", "/api"}, {"", "/api/"}, {"/rabbit", "/rabbit/api"}, {"/api", "/api"}, {"/myapi", "/myapi"},
	} {
		routes := http.NewServeMux()
		routes.HandleFunc(c.prefix+"/api/whoami", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{}") })
		server := httptest.NewServer(routes)
		t.Cleanup(server.Close)
		at, err := url.Parse(server.URL + c.given)
		require.NoError(t, err)

		assert.Equal(t, c.prefix, APIRoot(t.Context(), *at, nil).Path, c)
	}
}
