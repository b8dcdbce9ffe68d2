package config

import (
	"cmp"
	"path/filepath"
	"strings"
	"syscall"
)

// systemdCredentialPath returns the path of systemd's copy of the secret file at path. It returns
// "" if this process can read the original file, or if there is no copy.
//
// This lets a unit's env file refer to files that only root can read. Commands that an operator
// runs read the originals, while the service reads the copies that LoadCredential= creates under
// the same base names.
func systemdCredentialPath(environ []string, path string) string {
	dir := Lookup(environ, "CREDENTIALS_DIRECTORY")
	if dir == "" || path == "" || canRead(path) {
		return ""
	}
	if credential := filepath.Join(dir, filepath.Base(path)); canRead(credential) {
		return credential
	}
	return ""
}

// isUnusedCredential reports whether the process runs as a systemd service and setting is the
// password of a server that isn't configured. An empty password file is expected in that case: the
// unit declares a credential for every server, and the credential is empty if its source file is
// missing.
func isUnusedCredential(environ []string, vars map[string]string, setting string) bool {
	unused := func(server string) bool {
		return setting == Prefix+server+"_PASSWORD" && vars[Prefix+server+"_URL"] == ""
	}
	return Lookup(environ, "CREDENTIALS_DIRECTORY") != "" && (unused("COUCHDB") || unused("AMQP"))
}

func canRead(path string) bool {
	const read = 4
	return syscall.Access(path, read) == nil
}

// loadKeysCredential replaces API_KEYS_FILE with API_KEYS if the file has to be read from a systemd
// credential. Reading the content once is enough, because a credential never changes. It also
// allows for the credential's file mode, which may be group-readable.
func loadKeysCredential(environ []string, vars map[string]string) error {
	credential := systemdCredentialPath(environ, vars[Prefix+"API_KEYS_FILE"])
	if credential == "" || vars[Prefix+"API_KEYS"] != "" {
		return nil
	}
	keys, err := readSecret(credential)
	if err == nil {
		vars[Prefix+"API_KEYS"] = keys
		delete(vars, Prefix+"API_KEYS_FILE")
	}
	return err
}

// useCredentials points the private key settings and WORKERS_FILE at systemd's copies of those
// files, if this process can't read the originals.
func useCredentials(environ []string, vars map[string]string) {
	for name, path := range vars {
		if strings.HasSuffix(name, "_KEY_FILE") || name == Prefix+"WORKERS_FILE" {
			vars[name] = cmp.Or(systemdCredentialPath(environ, path), path)
		}
	}
}
