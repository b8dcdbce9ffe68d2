package cli

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

// newAPIClient returns a client for the lease API. It uses TCP if an API URL is configured and no
// socket is given, and the control socket otherwise. The API key is sent in both cases, because
// revoking or force-releasing a lease requires it even on the socket.
func newAPIClient(c *config.Config, address, socket string) (*control.Client, error) {
	u := c.APIURL.Get()
	if address != "" {
		var err error
		if u, err = url.Parse(address); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
			return nil, usage.Errorf("--url must be a URL such as https://host:port")
		}
	}
	out := &control.Client{Key: c.APIKey.Reveal()}
	if u == nil || socket != "" {
		out.Socket = cmp.Or(socket, controlSocket(c))
		return out, nil
	}
	if out.Key == "" {
		return nil, usage.Errorf("the lease API requires an API key over TCP; "+
			"set %sAPI_KEY or %sAPI_KEY_FILE", config.Prefix, config.Prefix)
	}
	if u.Scheme == "http" && !config.IsLoopback(u.Hostname()) {
		return nil, usage.Errorf("refusing to send the API key to a remote host over plain HTTP; use an https:// URL")
	}
	out.Base = strings.TrimSuffix(u.Scheme+"://"+u.Host+u.Path, "/")
	if c.APICAFile != "" {
		pool, err := app.LoadCAPool("the lease API", c.APICAFile)
		if err != nil {
			return nil, err
		}
		out.TLS = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	return out, nil
}

// controlSocket returns the path of the local sidecar's control socket.
func controlSocket(c *config.Config) string {
	return cmp.Or(c.ControlSocket, filepath.Join(c.SocketDir, "control.sock"))
}

// hasSocketSetting reports whether the environment selects a specific sidecar, by setting
// FENCERIDER_SOCKET_DIR or FENCERIDER_CONTROL_SOCKET.
func hasSocketSetting(environ []string) bool {
	return slices.ContainsFunc(environ, func(variable string) bool {
		name, value, _ := strings.Cut(variable, "=")
		return value != "" && (name == config.Prefix+"SOCKET_DIR" || name == config.Prefix+"CONTROL_SOCKET")
	})
}

// responseError is an error response from the lease API.
type responseError struct {
	f         api.Failure
	requestID string
}

// flagOf maps lease API request fields to the flags that set them, where the names differ.
var flagOf = map[string]string{
	"tenant_id": "--tenant", "program_id": "--program", "target_namespace": "--namespace", "target_id": "--target", "actor_name": "--actor",
	"service_instance_id": "--instance", "fencing_token": "--token",
}

// Error returns the API's error code and message, followed by advice if any applies.
func (e *responseError) Error() string {
	text := fmt.Sprintf("%s: %s", e.f.Code, e.f.Msg)
	switch {
	case e.f.Code == leaseclient.CodeOutcomeUnknown && e.requestID != "":
		text += fmt.Sprintf("; repeat the command with --request-id %s to find out whether it succeeded", e.requestID)
	case e.f.Code == leaseclient.CodeInvalid:
		field, _, _ := strings.Cut(e.f.Msg, ":")
		if flag := flagOf[field]; flag != "" {
			text += "; set this field with " + flag
		}
	case e.f.RetryAfter > 0:
		text += fmt.Sprintf("; try again in %v", time.Duration(e.f.RetryAfter)*time.Millisecond)
	}
	if e.f.Correlation != "" {
		text += " (" + e.f.Correlation + ")"
	}
	return text
}

// Unwrap returns a [leaseclient.Error] with the response's code, so that callers can branch on the
// code.
func (e *responseError) Unwrap() error { return &leaseclient.Error{Code: e.f.Code, Op: "ask"} }
