// Package timerslack raises the sidecar's Linux timer slack, which allows the kernel to fire its
// timers slightly late. It also prevents the worker from inheriting that setting.
//
// After a system call, such as writing a log line, the Go runtime's monitor thread (sysmon) sleeps
// in steps of 20 µs. Every wakeup takes a CPU away from the servers and workers on the same
// machine. With more slack, the thread wakes far less often.
//
// None of the sidecar's guarantees requires timers to be punctual. The gate and the lease renewer
// read the clock before they act, so a late timer only delays a refusal or a renewal. The one
// deadline that a timer enforces is that of a socket write, and it is covered by the gate's safety
// margin: normally 500 ms, and 10 ms with the shortest arrival bound.
package timerslack

import "time"

// Slack is the maximum delay that the kernel may add to a timer after [Loosen].
const Slack = time.Millisecond
