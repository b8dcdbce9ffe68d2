package deadletters

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestFailureNamesItsCauseWithoutQuotingIt(t *testing.T) {
	for want, cause := range map[string]error{
		"connection reset":          &net.OpError{Op: "read", Net: "secret", Err: syscall.ECONNRESET},
		"TLS error":                 &net.OpError{Op: "remote error", Err: errors.New("secret")},
		"closed by the remote host": io.EOF,
		"malformed":                 fmt.Errorf("%w: secret", wire.ErrSyntax),
		"did not respond":           os.ErrDeadlineExceeded,
		"is shutting down":          &upstream.RefusedError{Close: wire.Close{Code: 320, Text: "secret"}},
		"AMQP code 541":             &upstream.RefusedError{Close: wire.Close{Code: 541, Text: "secret"}},
	} {
		err := queueError{"jobs", cause}

		assert.ErrorIs(t, err, cause)
		assert.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), "secret")
	}
}
