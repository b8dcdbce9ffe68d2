package config

import (
	"fmt"
	"os"
	"regexp"
)

// inlineSecret matches a line that has a password in an address, or the value of a secret. ${NAME} in their place is no secret.
var inlineSecret = regexp.MustCompile(`://[^/@\s]*:(?:[^$@\s]|\$[^{])[^@\s]*@|` +
	`(?:PASSWORD|PEPPER|API_KEY)[ \t]*=[ \t]*["']?(?:[^$#"'\s]|\$[^{])`)

// EnvFilePermissionWarning returns a warning if every user of the machine can read a secret in an env file, or can change the file. It returns
// no text for a file that is safe, or that cannot be read.
func EnvFilePermissionWarning(path string) string {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	const othersRead, othersWrite = 0o004, 0o002
	mode, harm := info.Mode().Perm(), "change it"
	if mode&othersWrite == 0 {
		raw, _ := readEnvFile(path)
		if mode&othersRead == 0 || !inlineSecret.Match(raw) {
			return ""
		}
		harm = "read its passwords"
	}
	return fmt.Sprintf("env file %s has mode %04o, so every user can %s; run chmod 600 on it", path, mode, harm)
}
