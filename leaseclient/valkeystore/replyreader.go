package valkeystore

import (
	"errors"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// replyReader reads the values of a script's reply in order. A missing or malformed value reads as
// zero and sets err, so the caller checks for an error once, at the end.
type replyReader struct {
	left []string
	// err is the first failure.
	err error
}

// reader returns a reader for the values that follow the reply's code and time.
func (a *reply) reader() *replyReader { return &replyReader{left: a.rest} }

// fail records err, unless an earlier error has already been recorded.
func (v *replyReader) fail(err error) {
	if v.err == nil {
		v.err = err
	}
}

// more reports whether the reply has unread values and no error has occurred.
func (v *replyReader) more() bool { return v.err == nil && len(v.left) > 0 }

// end returns the first decoding error, or an error if the reply still has unread values.
func (v *replyReader) end() error {
	if v.more() {
		return errors.New("the reply from a Valkey script has too many values")
	}
	return v.err
}

// text reads the next value as a string.
func (v *replyReader) text() string {
	if len(v.left) == 0 {
		v.fail(errors.New("the reply from a Valkey script has too few values"))
		return ""
	}
	s := v.left[0]
	v.left = v.left[1:]
	return s
}

// number reads the next value as a non-negative integer, up to the largest integer that Lua can
// represent exactly.
func (v *replyReader) number() int64 {
	n, err := strconv.ParseInt(v.text(), 10, 64)
	if err != nil || n < 0 || n > leaseclient.MaxToken {
		v.fail(errors.New("the reply from a Valkey script contains a malformed number"))
		return 0
	}
	return n
}

// count reads the next value as a non-negative int.
func (v *replyReader) count() int { return int(v.number()) }

// unsigned reads the next value as a uint64, such as a fencing token, an epoch or a log position.
func (v *replyReader) unsigned() uint64 { return uint64(v.number()) }

// time reads the next value as a timestamp on the Valkey server's clock.
func (v *replyReader) time() leaseclient.StoreTime { return leaseclient.StoreTime(v.number()) }

// duration reads the next value as a duration in milliseconds.
func (v *replyReader) duration() time.Duration { return time.Duration(v.number()) * time.Millisecond }
