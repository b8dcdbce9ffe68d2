package couch

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The HTTP server takes the end of a client's input as a hang-up, although the client may still read.
func TestHalfClosedClientGetsNoResponseThatCouchDBDidNotSend(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	address, err := net.ResolveTCPAddr("tcp", strings.TrimPrefix(s.url, "http://"))
	require.NoError(t, err)
	conn, err := net.DialTCP("tcp", nil, address)
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	_, err = fmt.Fprintf(conn, "GET /%s/missing HTTP/1.1\r\nHost: localhost\r\n\r\n", s.db)
	require.NoError(t, err)
	require.NoError(t, conn.CloseWrite())
	response, err := io.ReadAll(conn)
	require.NoError(t, err)
	assert.Regexp(t, `^($|HTTP/1.1 40[14] )`, string(response))
}
