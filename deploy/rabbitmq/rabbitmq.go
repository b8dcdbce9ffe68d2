// Package rabbitmq gives the Erlang of dead-letters.sh to `fencerider dead-letters`.
package rabbitmq

import _ "embed" // for the program

// DeadLetters is dead-letters.erl, which keeps, counts and resends dead letters without a login.
//
//go:embed dead-letters.erl
var DeadLetters string
