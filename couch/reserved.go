package couch

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// checkReservedRead refuses a read of a database of the sidecar itself with the sidecar's login. These databases hold the
// targets and lease ids of all tenants. For a worker with its own login, CouchDB checks the permissions.
func (h *Handler) checkReservedRead(database string) error {
	if h.opts.Login == nil || database == "" || !slices.Contains(h.opts.Reserved, database) {
		return nil
	}
	return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "classify", Detail: "this database is the sidecar's own"}
}
