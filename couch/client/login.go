package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"

	"github.com/starintel/fencerider/couch/request"
)

// The "reason" texts that CouchDB sends when it refuses credentials.
const (
	// WrongPassword is the reason that CouchDB sends with status 401 for a wrong password or an
	// unknown user.
	WrongPassword = "Name or password is incorrect."
	// LockedOut is the reason that CouchDB 3.4 and later send with status 403 after too many wrong
	// passwords.
	LockedOut = "Account is temporarily locked due to multiple authentication failures"
)

// maxRefusal is how many bytes of a response body are read to recognize an authentication failure.
const maxRefusal = 512

// ErrLockedOut indicates that CouchDB has temporarily locked the user out, and refuses even the
// correct password.
var ErrLockedOut = errors.New("CouchDB has locked the user out")

// IsLockout reports whether an error from kivik or [Couch.TryLogin] means that CouchDB has locked
// the user out.
func IsLockout(err error) bool {
	status, reason := StatusAndReason(err)
	return errors.Is(err, ErrLockedOut) || status == http.StatusForbidden && reason == LockedOut
}

// TryLogin logs in with the credentials in the client's URL and reports whether CouchDB refused
// them. If the user is locked out, it returns true and [ErrLockedOut].
func (c Couch) TryLogin(ctx context.Context) (refused bool, err error) {
	_, err = c.Kivik(MaxShortResponse).Session(ctx)
	status, _ := StatusAndReason(err)
	switch {
	case status == 0:
		return false, err
	case IsLockout(err):
		return true, ErrLockedOut
	}
	return status == http.StatusUnauthorized, nil
}

// RefusesLogin reports whether res shows that CouchDB refused the credentials in the client's URL,
// which r must have used. The response body can still be read afterward.
func (c Couch) RefusesLogin(r *http.Request, res *http.Response) bool {
	refused, _ := c.refusalOf(r, res)
	return refused != nil
}

// refusalOf returns the authentication failure that res represents, or nil if the credentials
// weren't the problem. It also returns how many requests CouchDB refused, including any that
// refusalOf sent itself.
//
// Some responses are ambiguous: a validation function can throw the same text as an authentication
// failure, and a HEAD response has no body. In those cases, refusalOf checks the credentials with a
// request to /_session.
func (c Couch) refusalOf(r *http.Request, res *http.Response) (refused *refusedLogin, requests int) {
	if known, ok := res.Body.(cachedRefusalBody); ok {
		return known.refusal, 0
	}
	refused = readRefusal(res)
	mayRunCode := r.Method != http.MethodGet || callsDesignFunction(r.URL.EscapedPath())
	inDoubt := refused != nil && mayRunCode || r.Method == http.MethodHead && deniesAccess(res)
	if !inDoubt {
		return refused, 1
	}
	switch status, confirmed, _ := c.fetchSession(r.Context()); {
	case confirmed != nil:
		return confirmed, 2
	case status == http.StatusOK:
		return nil, 0
	}
	return refused, 1
}

// fetchSession tests the client's credentials with a single GET /_session. refused is non-nil if
// CouchDB refused them.
func (c Couch) fetchSession(ctx context.Context) (status int, refused *refusedLogin, err error) {
	session := request.Target{Segments: []string{"_session"}}
	res, err := c.Transport.RoundTrip(c.Request(ctx, http.MethodGet, session, c.AuthHeader(), nil, 0))
	if err != nil {
		return 0, nil, err
	}
	refused = readRefusal(res)
	_, _ = io.CopyN(io.Discard, res.Body, MaxShortResponse) // drain the body so that the connection can be reused
	_ = res.Body.Close()
	return res.StatusCode, refused, nil
}

// refusedLogin is a saved CouchDB response that reports a wrong password or a lockout.
type refusedLogin struct {
	status int
	header http.Header
	body   []byte
	// version is the CouchDB version of the server, or "" if it is unknown.
	version string
}

func deniesAccess(res *http.Response) bool {
	return res.StatusCode == http.StatusUnauthorized || res.StatusCode == http.StatusForbidden
}

// readRefusal returns a copy of res if its status and reason indicate a wrong password or a
// lockout, and nil otherwise. It restores res.Body so that the caller can read it from the start.
func readRefusal(res *http.Response) *refusedLogin {
	if !deniesAccess(res) {
		return nil
	}
	start, _ := io.ReadAll(io.LimitReader(res.Body, maxRefusal)) // a read error recurs for the next reader
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(start), res.Body), res.Body}

	want := WrongPassword
	if res.StatusCode == http.StatusForbidden {
		want = LockedOut
	}
	var body struct{ Reason string }
	if json.Unmarshal(start, &body) != nil || body.Reason != want {
		return nil
	}
	return &refusedLogin{res.StatusCode, res.Header.Clone(), start, versionIn(res.Header)}
}

// cachedRefusalBody is the body of a response that was built from a saved authentication failure.
// Its type lets refusalOf recognize the response without checking or counting it again.
type cachedRefusalBody struct {
	io.ReadCloser
	refusal *refusedLogin
}

// responseTo builds a response to r from the saved authentication failure, without contacting
// CouchDB.
func (l *refusedLogin) responseTo(r *http.Request) *http.Response {
	body := l.body
	if r.Method == http.MethodHead {
		body = nil
	}
	return &http.Response{
		StatusCode: l.status, Status: strconv.Itoa(l.status) + " " + http.StatusText(l.status),
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: l.header.Clone(), ContentLength: int64(len(l.body)),
		Body:    cachedRefusalBody{io.NopCloser(bytes.NewReader(body)), l},
		Request: r,
	}
}
