package config

import (
	"fmt"
	"os"
	"regexp"
)

// inlineSecret matches a password inside a URL, or an assignment to a secret setting. It doesn't
// match if the value is only a ${NAME} reference.
var inlineSecret = regexp.MustCompile(`://[^/@\s]*:(?:[^$@\s]|\$[^{])[^@\s]*@|` +
	`(?:PASSWORD|PEPPER|API_KEY)[ \t]*=[ \t]*["']?(?:[^$#"'\s]|\$[^{])`)

// EnvFilePermissionWarning returns a warning if the env file at path is world-writable, or is
// world-readable and contains a secret. It returns "" if the file is safe or can't be read.
func EnvFilePermissionWarning(path string) string {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	const othersRead, othersWrite = 0o004, 0o002
	mode, harm := info.Mode().Perm(), "modify it"
	if mode&othersWrite == 0 {
		raw, _ := readEnvFile(path)
		if mode&othersRead == 0 || !inlineSecret.Match(raw) {
			return ""
		}
		harm = "read its passwords"
	}
	return fmt.Sprintf("env file %s has mode %04o, so any user on this machine can %s; run chmod 600 on it", path, mode, harm)
}
