package wire

import (
	"bytes"
	"crypto/subtle"
	"encoding/binary"
)

// StartOK holds the arguments of connection.start-ok, the method in which a client sends its
// credentials.
type StartOK struct {
	// Properties is the encoded table of client properties.
	Properties []byte
	Mechanism  string
	Response   []byte
	Locale     string
}

// ParseStartOK parses the payload of a connection.start-ok frame.
func ParseStartOK(payload []byte) (StartOK, error) {
	r := &reader{b: payload}
	r.u32()
	s := StartOK{Properties: r.long(), Mechanism: r.short(), Response: r.long(), Locale: r.short()}
	return s, r.done("connection.start-ok")
}

// Append appends s to dst as a connection.start-ok frame.
func (s StartOK) Append(dst []byte) []byte {
	args := appendLong(nil, s.Properties)
	args = AppendShort(args, s.Mechanism)
	args = appendLong(args, s.Response)
	return AppendMethod(dst, 0, ConnectionStartOK, AppendShort(args, s.Locale))
}

// Product returns the client library's name from the client properties, or "" if the client didn't
// send one.
func (s StartOK) Product() (name string) {
	var binding string
	// Ignore errors: if the table is malformed, the broker will refuse the connection anyway.
	_ = WalkTable(s.Properties, func(f Field) error {
		switch f.Key {
		case "product":
			name, _ = f.Text()
		case "client":
			binding = f.nestedText("type")
		}
		return nil
	})
	// Bindings of the C library, such as the PHP extension, all report "rabbitmq-c" as their
	// product. Use the binding's own name if it provides one.
	if name == "rabbitmq-c" && binding != "" {
		return binding
	}
	return name
}

// nestedText treats the field as a table and returns the string stored in it under key. It returns
// "" if the field isn't a table or has no such string.
func (f Field) nestedText(key string) (text string) {
	if f.Type != 'F' {
		return ""
	}
	_ = WalkTable(f.Value[4:], func(g Field) error { // can't fail: the outer walk validated the table
		if g.Key == key {
			text, _ = g.Text()
		}
		return nil
	})
	return text
}

// capabilities is the name of the client property that lists the protocol extensions that the
// client supports.
const capabilities = "capabilities"

// WithCapability returns a copy of the encoded client properties with the named capability enabled.
// had reports whether the client had already enabled it. All other fields are copied byte for byte.
func WithCapability(properties []byte, name string) (out []byte, had bool, err error) {
	var table []byte
	err = WalkTable(properties, func(f Field) error {
		if f.Key != capabilities || f.Type != 'F' {
			out = append(out, f.Raw...)
			return nil
		}
		// The outer WalkTable call has already validated this nested table.
		return WalkTable(f.Value[4:], func(g Field) error {
			if g.Key == name {
				had = g.True()
				return nil
			}
			table = append(table, g.Raw...)
			return nil
		})
	})
	if err != nil {
		return nil, false, err
	}
	table = append(AppendShort(table, name), 't', 1)
	return appendLong(append(AppendShort(out, capabilities), 'F'), table), had, nil
}

// appendLong appends b as an AMQP long string.
func appendLong(dst, b []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(b))), b...)
}

// Plain returns the SASL PLAIN response for a user and password.
func Plain(user, password string) []byte { return []byte("\x00" + user + "\x00" + password) }

// HasCredentials reports whether the client is logging in with the given user and password. It
// supports the PLAIN and AMQPLAIN mechanisms.
func (s StartOK) HasCredentials(user, password string) bool {
	if s.Mechanism == "PLAIN" {
		return subtle.ConstantTimeCompare(s.Response, Plain(user, password)) == 1
	}
	name, given, ok := s.login()
	return ok && name == user && subtle.ConstantTimeCompare([]byte(given), []byte(password)) == 1
}

// Password returns the password that the client sent. It returns false for mechanisms other than
// PLAIN and AMQPLAIN.
func (s StartOK) Password() (string, bool) {
	_, password, ok := s.login()
	return password, ok
}

// login parses the user and the password from the client's SASL response.
func (s StartOK) login() (user, password string, ok bool) {
	switch s.Mechanism {
	case "PLAIN":
		// PLAIN has three parts: an optional authorization identity, the user and the
		// password.
		if parts := bytes.SplitN(s.Response, []byte{0}, 3); len(parts) == 3 {
			return string(parts[1]), string(parts[2]), true
		}
	case "AMQPLAIN":
		err := WalkTable(s.Response, func(f Field) error {
			text, is := f.Text()
			switch {
			case !is:
			case f.Key == "LOGIN":
				user = text
			case f.Key == "PASSWORD":
				password, ok = text, true
			}
			return nil
		})
		return user, password, ok && err == nil
	}
	return "", "", false
}
