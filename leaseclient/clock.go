package leaseclient

import "time"

// Clock measures how long the machine has been up, including time spent suspended. Suspended time
// must count because a lease still expires in the lease store while a laptop sleeps. A clock that
// paused during sleep would show the expired lease as held.
type Clock interface {
	// Boot returns the time elapsed since an arbitrary fixed point. The result never decreases.
	Boot() time.Duration
}

// StoreTime is a timestamp from the lease store's clock, in milliseconds since the Unix epoch. It
// is a separate type so that it can't be compared with local time by mistake.
type StoreTime int64

// TimeFormat is the layout of timestamps in JSON: UTC with millisecond precision.
const TimeFormat = "2006-01-02T15:04:05.000Z"

// String formats t using [TimeFormat].
func (t StoreTime) String() string {
	return time.UnixMilli(int64(t)).UTC().Format(TimeFormat)
}

// MarshalText encodes t using [TimeFormat], which is how it appears in JSON.
func (t StoreTime) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText parses a timestamp in [TimeFormat].
func (t *StoreTime) UnmarshalText(b []byte) error {
	v, err := time.Parse(TimeFormat, string(b))
	if err != nil {
		return err
	}
	*t = StoreTime(v.UnixMilli())
	return nil
}

// Add returns t+d, with d truncated to whole milliseconds.
func (t StoreTime) Add(d time.Duration) StoreTime { return t + StoreTime(d.Milliseconds()) }

// Sub returns the duration t-u.
func (t StoreTime) Sub(u StoreTime) time.Duration {
	return time.Duration(t-u) * time.Millisecond
}
