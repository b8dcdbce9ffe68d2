package joberror

import (
	"regexp"
	"strings"
)

// secretName matches a name whose value is a secret, such as db_password or X-Amz-Signature.
const secretName = `(?:password|passwd|passphrase|pwd|secret|token|credentials?|signature|authorization|cookie|session[_-]?id|` +
	`(?:api|access|account|private|secret|encryption|signing|master)[_ -]?key)(?:[_-][\w-]*)?`

// secretValue matches a text in quotes, also in those of JSON inside a string, or else a word. The end of the text may have taken
// the closing quote.
const secretValue = `(?:[bu]?"(?:\\.|[^"])*"?|[bu]?'(?:\\.|[^'])*'?|\\"(?:\\[^"]|[^\\])*(?:\\")?|[^\s&]+)`

// urlUser matches the login of a URL up to its first @. The group is the user.
var urlUser = regexp.MustCompile(`://([\w.-]+):[^\s@]*@`)

// secrets are the known forms of a secret. The first group is the text before the secret, and the second the text behind it.
// Each rule rather masks too much: a password may have any character.
var secrets = []*regexp.Regexp{
	// The login of a URL.
	regexp.MustCompile(`(://)\S*(@)`),
	// The login of a data source for MySQL in Go.
	regexp.MustCompile(`()[^\s"']+(@(?:tcp|unix)\()`),
	// The value of the header Authorization.
	regexp.MustCompile(`(\b(?:[Bb]earer|Basic) )[\w.~+/=-]+()`),
	// That header with any other scheme, such as Token, and the header Cookie with several cookies.
	regexp.MustCompile(`(?i)(authorization\s*[=:]\s*)\[?[a-z][\w-]* +[^\s&]+()`),
	regexp.MustCompile(`(?i)(cookie\s*[=:]\s*)(?:[^\s;"']+; +)+\S+()`),
	// A pair of a name and a value, and one of a user and a password.
	regexp.MustCompile(`(?i)(\(b?["'][\w-]*` + secretName + `["'],\s*)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(\bauth=)\w*\((?:'[^']*'?|"[^"]*"?|[^)])*\)?()`),
	// An element of XML.
	regexp.MustCompile(`(?i)(<[\w:-]*` + secretName + `>)[^<\s][^<]*()`),
	// The login of curl, also in a list of arguments.
	regexp.MustCompile(`(\bcurl\b.*?[\s,]["']?(?:-u|--user)(?:["'],\s*|\s+)["']?)[^\s"']+()`),
	regexp.MustCompile(`(\bcurl\b.*?\s["']?(?:-u|--user=)["']?)[^\s"',][^\s"']*()`),
	// The password of MySQL's programs.
	regexp.MustCompile(`(\b(?:mysql|mariadb).*?\s["']?-p)[^\s"']+()`),
	regexp.MustCompile(`(\b(?:mysql|mariadb).*?\s["']?-p["'])[^\s"',][^\s"']*()`),
	// A setting, a parameter, a header, or a field of JSON or of a dictionary.
	regexp.MustCompile(`(?i)(` + secretName + `(?:\\?["'])?\s*(?:=>|[=:])\s*)` + secretValue + `()`),
	// Short names, which are also ordinary words.
	regexp.MustCompile(`(?i)((?:[?&]key|(?:\b|_)(?:pass|auth|sig))=)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(["'_]pass\\?["']\s*:\s*)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(\b(?:pass|auth):\s*)(?:"(?:\\.|[^"])*"?|'(?:\\.|[^'])*'?)()`),
	// A flag of a command, also in a list of arguments.
	regexp.MustCompile(`(?i)(--[\w-]*` + secretName + `(?:["'],)?\s+)` + secretValue + `()`),
}

// mask replaces each secret of a known form by three stars. Every rule reads the whole text, since one may take the name of
// another's secret for a value.
func mask(text string) string {
	searched := withoutURLUsers(text)
	isSecret := make([]bool, len(text))
	for _, secret := range secrets {
		markSecrets(isSecret, searched, secret)
	}
	var masked strings.Builder
	for i := range len(text) {
		switch {
		case !isSecret[i]:
			masked.WriteByte(text[i])
		case i == 0 || !isSecret[i-1]:
			masked.WriteString("***")
		}
	}
	return masked.String()
}

// markSecrets marks the bytes of each secret that one rule finds. It searches on from the start of a secret, since what it takes
// for a value may hold the name of the next one.
func markSecrets(isSecret []bool, text []byte, rule *regexp.Regexp) {
	const endOfFirstGroup, startOfSecondGroup = 3, 4
	for from := 0; from < len(text); {
		match := rule.FindSubmatchIndex(text[from:])
		if match == nil {
			return
		}
		for i := match[endOfFirstGroup]; i < match[startOfSecondGroup]; i++ {
			isSecret[from+i] = true
		}
		from += max(match[endOfFirstGroup], 1)
	}
}

// withoutURLUsers overwrites the user of each URL, and keeps the length of the text. A user such as x-access-token would count as
// the name of a secret, whose value takes the host with it.
func withoutURLUsers(text string) []byte {
	const startOfUser, endOfUser = 2, 3
	overwritten := []byte(text)
	for _, match := range urlUser.FindAllStringSubmatchIndex(text, -1) {
		for i := match[startOfUser]; i < match[endOfUser]; i++ {
			overwritten[i] = '_'
		}
	}
	return overwritten
}

var (
	// lastURL matches a URL without a login at the end of a text.
	lastURL = regexp.MustCompile(`://[^\s@]*$`)
	// wholeHost matches the beginning of a URL whose host and port have ended.
	wholeHost = regexp.MustCompile(`^://[^:/]*(?::\d+)?/`)
)

// maskCutLogin masks a URL at the end of a text that was cut, if the cut may have taken the @ behind a login.
func maskCutLogin(text string) string {
	url := lastURL.FindString(text)
	if url == "" || wholeHost.MatchString(url) {
		return text
	}
	return text[:len(text)-len(url)] + "://***"
}
