package bench

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// postgresSession is a connection to PostgreSQL that needs no password. It speaks as much of the protocol as a lock needs.
type postgresSession struct {
	conn    net.Conn
	replies *bufio.Reader
}

func dialPostgres(b *testing.B, server *url.URL) *postgresSession {
	b.Helper()
	conn, err := net.Dial("tcp", server.Host)
	require.NoError(b, err)
	b.Cleanup(func() { _ = conn.Close() })
	s := &postgresSession{conn, bufio.NewReader(conn)}
	const protocol3 = "\x00\x03\x00\x00"
	_, err = s.exchange("", protocol3+"user\x00"+server.User.Username()+"\x00database\x00postgres\x00\x00")
	require.NoError(b, err)
	return s
}

// exchange sends a message, and reads until the server is ready again. It returns the last row.
func (s *postgresSession) exchange(kind, body string) (row []byte, err error) {
	const lengthSize = 4
	length := binary.BigEndian.AppendUint32(nil, uint32(lengthSize+len(body)))
	if _, err := s.conn.Write(slices.Concat([]byte(kind), length, []byte(body))); err != nil {
		return nil, err
	}
	for {
		var head [1 + lengthSize]byte
		if _, err := io.ReadFull(s.replies, head[:]); err != nil {
			return nil, err
		}
		reply := make([]byte, binary.BigEndian.Uint32(head[1:])-lengthSize)
		if _, err := io.ReadFull(s.replies, reply); err != nil {
			return nil, err
		}
		switch head[0] {
		case 'D':
			row = reply
		case 'E':
			return nil, fmt.Errorf("PostgreSQL refuses: %q", reply)
		case 'Z':
			return row, nil
		}
	}
}

// advisory calls a function of advisory locks for a target, and demands that it returns true.
func (s *postgresSession) advisory(function, key string) error {
	row, err := s.exchange("Q", fmt.Sprintf("select %s(hashtextextended('%s', 0))\x00", function, key))
	if err == nil && !bytes.HasSuffix(row, []byte("t")) {
		return errors.New(function + " returns false for " + key)
	}
	return err
}

func (s *postgresSession) lock(key string) error {
	return s.advisory("pg_try_advisory_lock", key)
}

func (s *postgresSession) unlock(key string) error {
	return s.advisory("pg_advisory_unlock", key)
}

// advisoryLocks starts PostgreSQL. Each session is a connection, and its locks are advisory locks.
func advisoryLocks(b *testing.B) lockService {
	b.Helper()
	server, err := url.Parse(harness.Postgres(b))
	require.NoError(b, err)
	return lockService{"postgres", func() lockSession { return dialPostgres(b, server) }}
}
