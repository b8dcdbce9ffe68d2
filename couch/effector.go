package couch

import (
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// EffectorOptions configure an [Effector].
type EffectorOptions struct {
	// Upstream is CouchDB's URL. Settlement uses its credentials.
	Upstream *url.URL
	// Transport is as in [Options].
	Transport http.RoundTripper
	// StampMember returns the path of the stamp, for commits whose document was too long for the
	// log; nil means the default.
	StampMember func() policy.StampPath
	// Memory is as in [Options].
	Memory docwrite.Memory
	// Pending, when set, is shared with the [Handler] of this process.
	Pending *docwrite.Pending
	Logger  *zap.Logger
}

// Effector finishes accepted document writes. See [docwrite.Effector].
type Effector struct {
	*docwrite.Effector
	close func()
}

var _ fence.Effector = (*Effector)(nil)

// NewEffector returns an effector. [Effector.Close] closes its idle connections.
func NewEffector(o EffectorOptions) (*Effector, error) {
	if o.Upstream == nil || o.Upstream.Host == "" {
		return nil, &leaseclient.InvalidError{Field: "couchdb_url", Reason: "must be http://host[:port][/path] or https://"}
	}
	if o.Memory == nil {
		return nil, errors.New("couch: options name no memory")
	}
	if o.StampMember == nil {
		o.StampMember = func() policy.StampPath { return policy.DefaultStampMember }
	}
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	way, closeWay := transportOr(o.Transport)
	return &Effector{&docwrite.Effector{
		Client: &docwrite.Client{Base: o.Upstream, Transport: way}, Login: ownHeader(o.Upstream), Memory: o.Memory, Pending: o.Pending,
		StampMember: o.StampMember, Logger: o.Logger,
	}, closeWay}, nil
}

// ownHeader returns the headers of the sidecar's own requests, with the credentials of the URL.
func ownHeader(upstream *url.URL) http.Header {
	header := make(http.Header)
	header.Set("Accept", "application/json")
	header["User-Agent"] = []string{"fencerider"}
	if u := upstream.User; u != nil {
		password, _ := u.Password()
		header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	return header
}

// Close closes idle connections.
func (e *Effector) Close() { e.close() }
