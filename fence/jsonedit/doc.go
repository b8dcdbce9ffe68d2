// Package jsonedit reads and edits JSON without re-encoding it.
//
// A document must reach CouchDB exactly as the worker wrote it, apart from the fields that the
// sidecar sets. Field order, number formatting (1.0, 1e2, thirty-digit integers), duplicate fields
// and white space are all visible to readers or affect the revision hash. Decoding and re-encoding
// would lose them, so this package splices fields into and out of the original bytes.
//
// If an object has several fields with the same name, however the name is escaped, CouchDB uses the
// last of them. This package does the same. Otherwise the sidecar would check a different document
// than CouchDB stores.
//
// The package never accepts JSON that CouchDB would refuse, and has stricter limits on nesting,
// size and numbers. It does no I/O, and validates the entire input before it returns any part of
// it.
//
// # Design decisions
//
//   - Setting a field appends it to the end of the object, and removes all other fields with that
//     name. Even if the package missed an unusually escaped duplicate, CouchDB would still use the
//     appended field.
//   - Setting fields is idempotent, byte for byte. Setting fields and then removing them produces
//     the same bytes as only removing them. Fuzz tests check both properties.
//   - The standard library's encoding/json/jsontext could do the scanning, but parsing and stamping
//     a document would take more than twice the CPU time.
package jsonedit
