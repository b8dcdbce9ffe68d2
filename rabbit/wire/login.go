package wire

import (
	"bytes"
	"crypto/subtle"
	"encoding/binary"
)

// StartOK is connection.start-ok: how a client logs in.
type StartOK struct {
	// Properties is the encoded table of client properties.
	Properties []byte
	Mechanism  string
	Response   []byte
	Locale     string
}

// ParseStartOK reads the arguments of connection.start-ok.
func ParseStartOK(payload []byte) (StartOK, error) {
	r := &reader{b: payload}
	r.u32()
	s := StartOK{Properties: r.long(), Mechanism: r.short(), Response: r.long(), Locale: r.short()}
	return s, r.done("connection.start-ok")
}

// Append writes the method as a frame.
func (s StartOK) Append(dst []byte) []byte {
	args := appendLong(nil, s.Properties)
	args = AppendShort(args, s.Mechanism)
	args = appendLong(args, s.Response)
	return AppendMethod(dst, 0, ConnectionStartOK, AppendShort(args, s.Locale))
}

// Product returns the name that the client gives itself; empty when it gives none.
func (s StartOK) Product() (name string) {
	var binding string
	// The broker refuses a table that cannot be read.
	_ = WalkTable(s.Properties, func(f Field) error {
		switch f.Key {
		case "product":
			name, _ = f.Text()
		case "client":
			binding = f.nestedText("type")
		}
		return nil
	})
	// Bindings of the C library, such as PHP's extension, leave its name as the product.
	if name == "rabbitmq-c" && binding != "" {
		return binding
	}
	return name
}

// nestedText returns the string with this key in a nested table, or "".
func (f Field) nestedText(key string) (text string) {
	if f.Type != 'F' {
		return ""
	}
	_ = WalkTable(f.Value[4:], func(g Field) error { // the outer walk has checked the table
		if g.Key == key {
			text, _ = g.Text()
		}
		return nil
	})
	return text
}

// capabilities is the client property that lists the protocol extensions which the
// client supports.
const capabilities = "capabilities"

// WithCapability returns a client's properties with a capability set, and whether the
// client had set it itself. All other fields keep their bytes.
func WithCapability(properties []byte, name string) (out []byte, had bool, err error) {
	var table []byte
	err = WalkTable(properties, func(f Field) error {
		if f.Key != capabilities || f.Type != 'F' {
			out = append(out, f.Raw...)
			return nil
		}
		// The outer walk has validated this nested table.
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

// appendLong writes a long string.
func appendLong(dst, b []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(b))), b...)
}

// Plain is the response of the mechanism PLAIN.
func Plain(user, password string) []byte { return []byte("\x00" + user + "\x00" + password) }

// HasCredentials reports whether a client logs in as a user, with the mechanisms PLAIN and AMQPLAIN.
func (s StartOK) HasCredentials(user, password string) bool {
	if s.Mechanism == "PLAIN" {
		return subtle.ConstantTimeCompare(s.Response, Plain(user, password)) == 1
	}
	name, given, ok := s.login()
	return ok && name == user && subtle.ConstantTimeCompare([]byte(given), []byte(password)) == 1
}

// Password returns the client's password. Only the mechanisms PLAIN and AMQPLAIN have
// one.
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
