// Package jsonedit reads and changes JSON texts without re-encoding them.
//
// A document must reach CouchDB as the worker wrote it, except for the fields that the sidecar sets. The order of
// fields, the spelling of numbers (1.0, 1e2, thirty-digit integers), duplicate fields and white space are all visible
// to readers or in the revision hash. Decoding and encoding would lose them, so this package splices the bytes of
// fields instead.
//
// If several fields have the same name, however it is escaped, CouchDB uses the last one. So does this package.
// Otherwise the sidecar would check a different document than CouchDB stores.
//
// The package never accepts a text that CouchDB refuses, but has stricter limits for nesting, sizes and numbers. It
// does no I/O, and returns parts of a text only after it has validated the whole text.
//
// Decisions:
//   - A field that is set goes to the end of its object, and all other fields of that name are removed. If a spelling
//     of the name were overlooked, CouchDB would still use the last field.
//   - Setting the same fields twice changes no byte. Setting fields and then removing them gives the same text as only
//     removing them. Fuzz tests check both properties.
//   - The experimental JSON v2 of the standard library would do the scanning, but it needs a build flag. By default it
//     also refuses duplicate names, which CouchDB accepts.
package jsonedit
