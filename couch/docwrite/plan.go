package docwrite

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
)

// Plan is what the writer has found out about a write before the write was accepted. In the commit
// log it follows the header of the effect on the same line. Release 27c0af0 does not read that
// part.
type Plan struct {
	// Asked is set when CouchDB has let the worker's own user read the document, and the stored
	// document allows the write. An effect without Asked comes from release 27c0af0, which did
	// not ask before the write was accepted.
	Asked bool `json:"asked,omitempty"`
	// As is the revision that a creation of release 1df5c5d brings along.
	As string `json:"as,omitempty"`
	// Over is the tombstone that a creation replaces; empty where the document has never been
	// written.
	Over string `json:"over,omitempty"`
	// Stands is the winner, where the write deletes the loser of a conflict.
	Stands string `json:"stands,omitempty"`
	// Cut is set when the document is too long for the log.
	Cut bool `json:"cut,omitempty"`
	// User is the name of the sidecar's own user, where the worker writes as that user.
	User string `json:"user,omitempty"`
	// Writer is set when the worker's user may write in a database of the recommended installation.
	Writer bool `json:"writer,omitempty"`
}

// hashOf returns a digest of texts, as long as the hash of a revision.
func hashOf(parts ...string) string {
	h := sha256.New()
	for _, p := range parts {
		h.Write([]byte(strconv.Itoa(len(p)) + ":" + p))
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}
