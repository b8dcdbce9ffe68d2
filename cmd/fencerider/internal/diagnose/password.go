package diagnose

import "strings"

// PasswordHint returns a clause to append to a "wrong password" message if the password is empty or
// has surrounding whitespace, which usually points to a mistake in a password file. The clause
// starts with a semicolon. For any other password, the result is empty.
func PasswordHint(password string) string {
	switch {
	case password == "":
		return "; the password is empty (a password file must have the password on its first line)"
	case password != strings.TrimSpace(password):
		return "; the password begins or ends with whitespace or a blank line, which is treated as part of the password"
	}
	return ""
}
