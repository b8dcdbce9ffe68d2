package control

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// maxResponse is the maximum number of bytes that the client reads from a response body.
const maxResponse = 64 << 20

// Client sends HTTP requests to a sidecar. It opens a new connection for each request, and doesn't
// follow redirects.
type Client struct {
	// Socket is the path of the control socket. If it is empty, the client connects to the URL in
	// Base instead, using the TLS configuration for https.
	Socket string
	Base   string
	TLS    *tls.Config
	// Key is the API key to send as a bearer token, if any.
	Key string
}

// Do sends a request, with body encoded as JSON unless it is nil. The returned status is zero if no
// response was received. Errors omit the URL, because it may contain a password.
func (c Client) Do(ctx context.Context, method, path string, body any) (status int, response []byte, err error) {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: c.TLS}
	if c.Socket != "" {
		c.Base = "http://fencerider"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", c.Socket)
		}
	}
	var raw []byte
	if body != nil {
		if raw, err = json.Marshal(body); err != nil {
			return 0, nil, err
		}
	}
	r, err := http.NewRequestWithContext(ctx, method, c.Base+path, bytes.NewReader(raw))
	if err != nil {
		return 0, nil, errors.Unwrap(err)
	}
	r.Header.Set("Content-Type", "application/json")
	if c.Key != "" {
		r.Header.Set("Authorization", "Bearer "+c.Key)
	}
	res, err := transport.RoundTrip(r)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = res.Body.Close() }()
	response, err = io.ReadAll(io.LimitReader(res.Body, maxResponse+1))
	if len(response) > maxResponse {
		return res.StatusCode, nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: "read the sidecar's response",
			Detail: fmt.Sprintf("The response is larger than %d MiB; run `fencerider sidecars` for a summary", maxResponse>>20),
		}
	}
	return res.StatusCode, bytes.TrimSpace(response), err
}

// Response is the sidecar's response to a lease API operation.
type Response struct {
	Raw     json.RawMessage
	Success api.Success
	// Failure holds the error response if the operation failed, and is nil otherwise.
	Failure *api.Failure
}

// Operation calls a lease API operation. Errors that the sidecar reports are returned in
// [Response.Failure]. A non-nil error means that no valid response was received. Its code is
// lease_outcome_unknown, unless the request was definitely never sent.
func (c Client) Operation(ctx context.Context, path string, body map[string]any) (*Response, error) {
	status, raw, err := c.Do(ctx, http.MethodPost, path, body)
	out := &Response{Raw: raw}
	var f api.Failure
	e := &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown, Op: "read the sidecar's response", Err: err}
	switch {
	case status == 0 && wasNotSent(err):
		e.Code, e.Op = leaseclient.CodeUnavailable, "ask the sidecar"
		e.Detail = cmp.Or(c.AccessDeniedHint(err), "Cannot connect to the sidecar, so the request was not sent")
	case status == 0:
		e.Op, e.Detail = "ask the sidecar", cmp.Or(c.AccessDeniedHint(err), "The request was sent, but the sidecar did not respond")
	case err != nil:
	case json.Unmarshal(raw, &f) != nil || f.Code == "":
		e.Detail = fmt.Sprintf("The response (HTTP %d) is not from a sidecar; check FENCERIDER_API_URL", status)
	case f.Status != "success":
		out.Failure = &f
		return out, nil
	default:
		e.Err = json.Unmarshal(raw, &out.Success)
		if e.Err == nil {
			return out, nil
		}
	}
	return nil, e
}

// wasNotSent reports whether err occurred while dialing or verifying the server's certificate, in
// which case the request was definitely not sent.
func wasNotSent(err error) bool {
	op, failed := errors.AsType[*net.OpError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted || failed && op.Op == "dial"
}
