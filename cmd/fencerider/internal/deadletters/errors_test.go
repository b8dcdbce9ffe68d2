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
		"it was reset":              &net.OpError{Op: "read", Net: "secret", Err: syscall.ECONNRESET},
		"TLS has failed":            &net.OpError{Op: "remote error", Err: errors.New("secret")},
		"the other side has closed": io.EOF,
		"malformed":                 fmt.Errorf("%w: secret", wire.ErrSyntax),
		"has not answered":          os.ErrDeadlineExceeded,
		"when it stops":             &upstream.RefusedError{Close: wire.Close{Code: 320, Text: "secret"}},
		"the code 541":              &upstream.RefusedError{Close: wire.Close{Code: 541, Text: "secret"}},
	} {
		err := queueError{"jobs", cause}

		assert.ErrorIs(t, err, cause)
		assert.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), "secret")
	}
}
