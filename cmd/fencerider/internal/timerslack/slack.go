// Package timerslack lets the kernel end the sidecar's timed waits a little late, and keeps that from its worker.
//
// After a system call, such as a line of the log, Go's monitor thread sleeps in steps of 20 µs. Each step takes a processor from
// the servers and the workers. With some slack, that thread wakes far less often.
//
// No guarantee rests on a punctual timer. The gate and the keeper of a lease read the clock before they act, so a late timer only
// makes them refuse or renew later. Only the deadline of a socket write is a timer, and it has the gate's margin: 500 ms, and
// 10 ms under the shortest arrival bound.
package timerslack

import "time"

// Slack is how much later than asked a timed wait may end.
const Slack = time.Millisecond
