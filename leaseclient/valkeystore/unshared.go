package valkeystore

import "github.com/starintel/fencerider/leaseclient"

// unsharedNamespace is the value of Identity.TargetNamespace for locks that are never shared with
// StarIntel. Shared locks are stored permanently in Valkey and in the registry, which is too costly
// for workloads such as leasing each of millions of documents. The same value is hard-coded in
// is_unshared in scripts/lib/idle.lua.
const unsharedNamespace = "sidecars-only"

// sharesLock reports whether the lock for id is shared with StarIntel. If sharing is enabled, an
// empty identity counts as shared. That is safe, because the Lua code for sharing ignores leases
// that StarIntel has no copy of.
func (s *Store) sharesLock(id leaseclient.Identity) bool {
	return s.starIntel != nil && id.TargetNamespace != unsharedNamespace
}
