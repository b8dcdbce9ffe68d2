package valkeystore

import "github.com/starintel/fencerider/leaseclient"

// unsharedNamespace is the target namespace whose locks are never shared with StarIntel. A shared lock stays in the store
// and in the registry for ever, which does not suit a lease for each of millions of documents.
// is_unshared in scripts/lib/idle.lua has this name, too.
const unsharedNamespace = "sidecars-only"

// sharesLock reports whether StarIntel must know of a lock. A call without an identity counts as shared: the hooks of its
// script leave alone a lease that StarIntel has no copy of.
func (s *Store) sharesLock(id leaseclient.Identity) bool {
	return s.starIntel != nil && id.TargetNamespace != unsharedNamespace
}
