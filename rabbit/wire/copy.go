package wire

import (
	"encoding/binary"
	"slices"
)

// Copy is a delivered message that is to be published to its own queue again.
type Copy struct {
	RoutingKey string
	// Properties is the encoded property list.
	Properties, Body []byte
}

// WithoutUserID returns the encoded properties without the user_id property, which must be set.
func (p *Properties) WithoutUserID() []byte {
	raw := slices.Concat(p.raw[:p.userID], p.raw[p.userID+1+int(p.raw[p.userID]):])
	binary.BigEndian.PutUint16(raw, p.flags&^flagUserID)
	return raw
}
