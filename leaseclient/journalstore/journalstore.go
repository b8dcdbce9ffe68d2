// Package journalstore is the way from package proxy/journal to the journal's keys in the lease store. Package valkeystore
// implements it without an exported name, because its names are promised to other programs.
//
// This package may change with any version: other programs must not import it.
package journalstore

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// Store has the journal of a namespace. No call counts in the lease store's call times, or changes what its client knows.
type Store interface {
	// Write runs scripts/journal.lua of package valkeystore, and returns the number of endings for which memory was short.
	Write(ctx context.Context, args []string) (refused int, err error)
	// Read runs a plain command on one of the journal's keys. A reply with a hash has each field before its value.
	Read(ctx context.Context, command, key string, args ...string) ([]string, error)
}

// Of returns the journal of a *valkeystore.Store. That package sets it.
var Of func(leaseclient.Store) Store
