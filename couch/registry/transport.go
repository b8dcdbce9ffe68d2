package registry

import (
	"errors"
	"net/http"
)

var errTooFewNodes = errors.New("too few CouchDB nodes confirmed the write to reach a quorum (HTTP 202)")

// quorumTransport turns a 202 response into an error. CouchDB sends 202 when too few replicas have
// confirmed a write.
type quorumTransport struct{ next http.RoundTripper }

func (t quorumTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := t.next.RoundTrip(req)
	if err == nil && res.StatusCode == http.StatusAccepted {
		_ = res.Body.Close()
		return nil, errTooFewNodes
	}
	return res, err
}
