package wire

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestBrokerVersionIsComparedByNumber(t *testing.T) {
	for version, want := range map[string]bool{"3.10.8": false, "4.1.9": false, "4.2.0-rc.1": true, "4.10.0": true, "5.0": true, "": false, "main": false} {
		start := AppendMethod(nil, 0, ConnectionStart, appendLong([]byte{0, 9}, AppendTextField(nil, "version", version)))
		assert.Equal(t, want, IsVersionAtLeast(Frame(start).Payload(), 4, 2), version)
	}
	assert.False(t, IsVersionAtLeast([]byte{0, 10}, 4, 2), "a truncated frame")
}
