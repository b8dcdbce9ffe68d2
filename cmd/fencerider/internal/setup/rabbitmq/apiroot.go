package rabbitmq

import (
	"context"
	"crypto/tls"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/starintel/fencerider/couch/client"
)

// APIRoot strips a trailing /api from a management URL. Hosting providers often show the URL with
// that suffix, but every request adds /api itself. The suffix is kept if a probe shows that the API
// really is served under /api/api, as with "management.path_prefix = /api".
func APIRoot(ctx context.Context, at url.URL, certificates *tls.Config) url.URL {
	root, hasSuffix := strings.CutSuffix(strings.TrimRight(at.Path, "/"), "/api")
	if !hasSuffix {
		return at
	}
	asGiven := client.New(&at, client.Options{TLS: certificates})
	defer asGiven.Close()
	limited, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	err := asGiven.DoJSON(limited, http.MethodGet, "/api/whoami", nil, &struct{}{})
	if status, _ := client.StatusAndReason(err); err == nil || status == http.StatusUnauthorized {
		return at
	}
	stripped := at
	stripped.Path, stripped.RawPath = root, ""
	return stripped
}
