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

// The reasons with which CouchDB refuses a login.
const (
	// WrongPassword comes with the status 401, also for an unknown user.
	WrongPassword = "Name or password is incorrect."
	// LockedOut comes with the status 403. From version 3.4 on, CouchDB sends it after too many wrong passwords.
	LockedOut = "Account is temporarily locked due to multiple authentication failures"
)

// maxRefusal bounds the body of a refused login, in bytes.
const maxRefusal = 512

// ErrLockedOut says that CouchDB refuses the user, whatever its password is.
var ErrLockedOut = errors.New("CouchDB has locked the user out")

// IsLockout reports whether an error of kivik or of [Couch.TryLogin] is CouchDB's lockout.
func IsLockout(err error) bool {
	status, reason := StatusAndReason(err)
	return errors.Is(err, ErrLockedOut) || status == http.StatusForbidden && reason == LockedOut
}

// TryLogin reports whether CouchDB refuses the credentials of the URL. A lockout is a refusal with [ErrLockedOut].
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

// RefusesLogin reports whether the response to a request with the credentials of the URL refuses those credentials. The
// response's body can still be read afterwards.
func (c Couch) RefusesLogin(r *http.Request, res *http.Response) bool {
	refused, _ := c.refusalOf(r, res)
	return refused != nil
}

// refusalOf returns the refused login behind a response, or nil, and how many requests CouchDB has refused.
//
// A validation function can throw the very words of a refused login, and the response to HEAD has no words. In these cases a
// request for the session decides.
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

// fetchSession logs in once.
func (c Couch) fetchSession(ctx context.Context) (status int, refused *refusedLogin, err error) {
	session := request.Target{Segments: []string{"_session"}}
	res, err := c.Transport.RoundTrip(c.Request(ctx, http.MethodGet, session, c.AuthHeader(), nil, 0))
	if err != nil {
		return 0, nil, err
	}
	refused = readRefusal(res)
	_, _ = io.CopyN(io.Discard, res.Body, MaxShortResponse) // an unread body would cost the connection
	_ = res.Body.Close()
	return res.StatusCode, refused, nil
}

// refusedLogin is a response of CouchDB that refuses a login.
type refusedLogin struct {
	status int
	header http.Header
	body   []byte
	// version is the server's; empty if unknown.
	version string
}

func deniesAccess(res *http.Response) bool {
	return res.StatusCode == http.StatusUnauthorized || res.StatusCode == http.StatusForbidden
}

// readRefusal returns nil unless a response has the status and the reason of a refused login. It rewinds the body.
func readRefusal(res *http.Response) *refusedLogin {
	if !deniesAccess(res) {
		return nil
	}
	start, _ := io.ReadAll(io.LimitReader(res.Body, maxRefusal)) // the next reader gets the error again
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

// cachedRefusalBody marks a response that is known to refuse the login.
type cachedRefusalBody struct {
	io.ReadCloser
	refusal *refusedLogin
}

// responseTo repeats the refusal for a request.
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
