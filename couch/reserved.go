package couch

import (
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// checkReservedRead refuses access to one of the sidecar's own databases if the request would use
// the sidecar's credentials. These databases contain the keys and lease IDs of all tenants. If
// workers use their own credentials, access control is left to CouchDB.
func (h *Handler) checkReservedRead(database string) error {
	if h.opts.Login == nil || database == "" || !slices.Contains(h.opts.Reserved, database) {
		return nil
	}
	return &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "classify", Detail: "this database is reserved for the sidecar"}
}
