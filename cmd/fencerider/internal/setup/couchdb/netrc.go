package couchdb

import (
	"regexp"
	"strings"
)

var (
	// netrcToken matches a word, or a text in double quotes, as curl reads them.
	netrcToken = regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"|\S+`)
	// netrcComment matches only whole lines, since a password may begin with #.
	netrcComment = regexp.MustCompile(`(?m)^[ \t]*#.*`)
	netrcEscape  = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\\`, `\`, `\"`, `"`)
)

// NetrcLogin returns the first login that a netrc file has for a host. If name is not empty, the login must have that name.
func NetrcLogin(text, host, name string) (login User, found bool) {
	tokens := netrcToken.FindAllString(netrcComment.ReplaceAllString(text, ""), -1)
	next := func() (token string) {
		if len(tokens) > 0 {
			token, tokens = tokens[0], tokens[1:]
		}
		if len(token) > 1 && token[0] == '"' && token[len(token)-1] == '"' {
			return netrcEscape.Replace(token[1 : len(token)-1])
		}
		return token
	}
	isForHost := false
	fits := func() bool { return isForHost && login.Name != "" && (name == "" || name == login.Name) }
	for len(tokens) > 0 {
		switch keyword := strings.ToLower(next()); keyword {
		case "machine", "default":
			if fits() {
				return login, true
			}
			login, isForHost = User{}, keyword == "default" || strings.EqualFold(next(), host)
		case "login":
			login.Name = next()
		case "password":
			login.Password = next()
		}
	}
	if !fits() {
		return User{}, false
	}
	return login, true
}
