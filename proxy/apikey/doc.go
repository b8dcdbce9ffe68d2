// Package apikey manages the API keys that authenticate callers of the lease API: their
// capabilities, their scopes, and the file in which they are stored.
//
// # Scope
//
// The package defines the API key format, "star_sk_v1_<credential id>_<secret>", and verifies API
// keys. The key file stores only argon2id hashes of the peppered secrets. A [Grant] lists which
// operations an API key allows, and on which identities.
//
// # Rules
//
// A secret is returned once, by [File.Create] or [File.Rotate], and is never stored or logged. All
// bad credentials take the same amount of work to verify and produce the same error, whether the ID
// is unknown, the secret is wrong, or the API key is revoked, expired or malformed. Access is
// denied by default: a grant covers only the identities that its allow rules match, and a deny rule
// overrides any allow rule.
//
// # Decisions
//
//   - Every verification checks whether the file has changed, so a revocation takes effect on the
//     next request. If the file is unreadable, or is readable by other users, all API keys are
//     refused.
//   - Successful verifications are cached for a few minutes, because argon2id is deliberately slow.
//     The cache never holds an API key itself, only its HMAC under a per-process secret. An entry
//     is valid only while the file still contains the hash that the API key was verified against.
package apikey
