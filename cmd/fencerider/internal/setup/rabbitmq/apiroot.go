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

// APIRoot returns a management URL without a final /api, which providers often show and which each
// request adds again. It keeps the suffix if the API really is below it, as with
// "management.path_prefix = /api".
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
