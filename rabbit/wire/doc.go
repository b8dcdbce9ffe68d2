// Package wire encodes and decodes RabbitMQ's dialect of AMQP 0-9-1. Field sizes below are in
// bytes.
//
//	frame:    type(1) channel(2) size(4) payload(size) 0xCE
//	method:   class(2) method(2) arguments
//	content:  a method, then one header frame, then body frames until the
//	          announced size is reached; contiguous within its channel
//	header:   class(2) weight(2) body size(8) property flags(2) properties
//
// # Scope
//
// The package handles frames, the few methods that the sidecar acts on, property lists, and field
// tables with RabbitMQ's types. All other bytes pass through unchanged.
//
// # Rules
//
// The package does no I/O except through the reader it is given, and has no state between frames.
// It never re-encodes a table, because clients would notice the difference. Instead, it removes or
// inserts individual fields and preserves every other byte.
//
// Every length is checked before memory is allocated for it.
package wire
