package valkey

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"regexp"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
)

const replyTimeout = 30 * time.Second

// Address describes how to connect to a Valkey server. TLS is used only if the URL scheme requires
// it, and may be nil to use the default configuration.
type Address struct {
	diagnose.Server
	TLS *tls.Config
}

// replyError is the error code of a Valkey error reply, such as NOPERM. The rest of the reply is
// dropped because it can echo the command, including a password.
type replyError string

func (r replyError) Error() string { return string(r) }

var errorCode = regexp.MustCompile(`^[A-Z]{4,}\b`)

func (a Address) explain(ctx context.Context, err error) error {
	if reply, isReply := valkey.IsValkeyErr(err); isReply {
		return replyError(cmp.Or(errorCode.FindString(reply.Error()), "ERR"))
	}
	if err == nil || valkey.IsValkeyNil(err) {
		return nil
	}
	return a.Unreachable(ctx, err)
}

func isReplyError(err error) bool {
	_, is := errors.AsType[replyError](err)
	return is
}

// connection is a Valkey connection that is authenticated as one user.
type connection struct {
	Address
	client valkey.Client
}

func (a Address) connect(ctx context.Context, user, password string) (*connection, error) {
	options := valkey.ClientOption{
		InitAddress: []string{a.URL.Host}, Username: user, Password: password,
		Dialer: net.Dialer{Timeout: replyTimeout}, ConnWriteTimeout: replyTimeout,
		ForceSingleClient: true, DisableCache: true, DisableRetry: true, ClientSetInfo: valkey.DisableClientSetInfo,
	}
	if a.UsesTLS() {
		options.TLSConfig = cmp.Or(a.TLS, &tls.Config{MinVersion: tls.VersionTLS12})
	}
	client, err := valkey.NewClient(options)
	if err != nil {
		if client != nil {
			client.Close()
		}
		return nil, a.explain(ctx, err)
	}
	return &connection{a, client}, nil
}

// CanLogIn reports whether the user can log in to Valkey and run PING.
func (a Address) CanLogIn(ctx context.Context, u User) bool {
	c, err := a.connect(ctx, u.Name, u.Password)
	if err != nil {
		return false
	}
	defer c.client.Close()
	return c.run(ctx, "PING") == nil
}

func (c *connection) call(ctx context.Context, command ...string) (valkey.ValkeyMessage, error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	reply, err := c.client.Do(limited, c.client.B().Arbitrary(command...).Build()).ToMessage()
	return reply, c.explain(ctx, err)
}

func (c *connection) run(ctx context.Context, command ...string) error {
	_, err := c.call(ctx, command...)
	return err
}

// info holds the fields of Valkey's INFO reply by name.
type info map[string]string

var infoLine = regexp.MustCompile(`(?m)^(\w+):(.*)\r$`)

func (c *connection) info(ctx context.Context) (info, error) {
	reply, err := c.call(ctx, "INFO")
	text, _ := reply.ToString()
	fields := info{}
	for _, line := range infoLine.FindAllStringSubmatch(text, -1) {
		fields[line[1]] = line[2]
	}
	return fields, err
}

// isUsed reports whether Valkey is in use: it stores keys, or a key has been looked up, evicted or
// expired since the server started.
func (i info) isUsed() bool {
	for name, value := range i {
		if usageCounter.MatchString(name) && value != "0" {
			return true
		}
	}
	return false
}

var usageCounter = regexp.MustCompile(`^(db\d+|keyspace_(hits|misses)|(evicted|expired)_keys)$`)
