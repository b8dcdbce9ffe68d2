package config

import (
	"cmp"
	"path/filepath"
	"strings"
	"syscall"
)

// systemdCredentialPath returns the path of systemd's copy of a secret file, if this process cannot open the file itself. Otherwise
// the result is empty.
//
// A unit's env file can therefore name the files of root. An operator's commands read those files, and the unit reads the
// copies that LoadCredential= has made under the same base names.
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

// isUnusedCredential reports whether a setting of a systemd unit is the password of a server that the sidecar does not use.
// The unit names a credential for each server, which is empty if its file is missing.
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

// loadKeysCredential replaces the file of API keys by the content of its credential, if there is one. A credential never
// changes, and its mode may let a group read it.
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

// useCredentials points the settings of private keys and of the workers file at systemd's copies, if there are any.
func useCredentials(environ []string, vars map[string]string) {
	for name, path := range vars {
		if strings.HasSuffix(name, "_KEY_FILE") || name == Prefix+"WORKERS_FILE" {
			vars[name] = cmp.Or(systemdCredentialPath(environ, path), path)
		}
	}
}
