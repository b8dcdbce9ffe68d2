package diagnose

import "strings"

// PasswordHint returns a clause for the message about a refused password, if a file or a slip may have spoilt that password.
// The clause begins with a semicolon. It is empty for an ordinary password.
func PasswordHint(password string) string {
	switch {
	case password == "":
		return "; the password is empty: a file must have it in its first line"
	case password != strings.TrimSpace(password):
		return "; the password begins or ends with white space or a blank line, which counts as part of it"
	}
	return ""
}
