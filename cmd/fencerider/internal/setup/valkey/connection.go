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

// Address is a Valkey. TLS applies if the scheme of the URL asks for it, and may be nil.
type Address struct {
	diagnose.Server
	TLS *tls.Config
}

// replyError is the code of an error reply. The rest of the reply can repeat the command, with its password.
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

// connection is one user's connection.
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

// CanLogIn reports whether the server answers a user.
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

// info is the reply to INFO.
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

// isUsed reports whether the server has keys, or whether a program has looked for one since its start.
func (i info) isUsed() bool {
	for name, value := range i {
		if usageCounter.MatchString(name) && value != "0" {
			return true
		}
	}
	return false
}

var usageCounter = regexp.MustCompile(`^(db\d+|keyspace_(hits|misses)|(evicted|expired)_keys)$`)
