//go:build !portable

package rabbit

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestKernelTellsWhichBytesAreUnreadAndUnsent(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer func() { _ = ln.Close() }()
	sender, err := net.Dial("tcp", ln.Addr().String())
	must(t, err)
	defer func() { _ = sender.Close() }()
	receiver, err := ln.Accept()
	must(t, err)
	defer func() { _ = receiver.Close() }()
	assert.True(t, allSent(sender), "before the first write")

	_, err = io.WriteString(sender, "12345")
	must(t, err)
	leasetest.Eventually(t, "five bytes are unread", func() bool { return unread(receiver) == 5 })
	assert.EqualValues(t, 5, received(receiver), "unread bytes count as received")
	_, err = io.ReadFull(receiver, make([]byte, 5))
	must(t, err)
	assert.EqualValues(t, 5, received(receiver), "so do bytes that were read")

	go func() { _, _ = sender.Write(filler) }() // more than the sockets can take
	leasetest.Eventually(t, "bytes wait in the sender's socket", func() bool { return !allSent(sender) })
}
