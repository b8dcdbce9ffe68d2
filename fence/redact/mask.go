package redact

import (
	"regexp"
	"strings"
)

// secretName matches a name whose value is a secret, such as db_password or X-Amz-Signature.
const secretName = `(?:password|passwd|passphrase|pwd|secret|token|credentials?|signature|authorization|cookie|session[_-]?id|` +
	`(?:api|access|account|private|secret|encryption|signing|master)[_ -]?key)(?:[_-][\w-]*)?`

// quotedText matches a quoted string, including one with escaped quotes, as in JSON that is
// embedded in another string. The closing quote is optional, because the text may be truncated.
const quotedText = `(?:[bu]?"(?:\\.|[^"])*"?|[bu]?'(?:\\.|[^'])*'?|\\"(?:\\[^"]|[^\\])*(?:\\")?)`

const secretValue = `(?:` + quotedText + `|[^\s&]+)`

// urlUser matches a URL's credentials up to the first @, and captures the user name.
var urlUser = regexp.MustCompile(`://([\w.-]+):[^\s@]*@`)

// secrets lists the patterns for all known kinds of secret, apart from the credentials and queries
// of addresses. Each pattern has two capture groups, and the text between them is masked. The
// patterns err on the side of masking too much, because a password can contain any character.
var secrets = []*regexp.Regexp{
	// The tail of a URL's credentials, which a parser mistook for a path or a host.
	regexp.MustCompile(`()[^\s"'/@?]+(@[\w.-]+:\d{2,5}\b)`),
	regexp.MustCompile(`(?i)(host ?(?:name)?[ =]["'])[^"']*(@)`),
	// The start of a password that a URL parser mistook for a port.
	regexp.MustCompile(`(?i)(\bport\b[a-z :(.]{1,45})` + quotedText + `()`),
	regexp.MustCompile(`(?i)(\bvalue )` + quotedText + `([a-z ]+"port")`),
	// Other fragments of an invalid URL or connection string that parsers quote in their errors.
	regexp.MustCompile(`(URL escape )` + quotedText + `()`),
	regexp.MustCompile(`(missing "=" after ").*?(" in connection info|$)`),
	regexp.MustCompile(`(invalid connection option ").*?("?$)`),
	// A query value that comes after an earlier value containing a space.
	regexp.MustCompile(`(&[\w.$%\[\]-]+=)[^\s&"']+()`),
	// An HTTP header that an error message quotes as invalid. The header name is masked too,
	// because it contains the value if the caller passed a whole "Name: value" line as the name.
	regexp.MustCompile(`(?i)(\bheader\b[\w -]{0,60}?\b(?:value|name|part)(?: must be [\w ]+)?(?:: *|[ (\[]+))b?["'].*()`),
	regexp.MustCompile(`(?i)(\bheader (?:field )?value: *|\bvalue for header \{[^:]*: ).+()`),
	regexp.MustCompile(`(?i)(\bvalue )` + quotedText + `( for header)`),
	regexp.MustCompile(`(?i)^((?:Headers\.\w+: )?).+( is (?:an invalid|not (?:an? )?(?:valid|legal)) (?:HTTP )?header (?:value|name))`),
	regexp.MustCompile(`(\bHeaders\.\w+: )".*?( is an invalid|$)`),
	// The credentials in a Go MySQL DSN, such as user:password@tcp(host).
	regexp.MustCompile(`()[^\s"']+(@(?:tcp|unix)\()`),
	// A sidecar API key.
	regexp.MustCompile(`(?i)(star_sk_v\d+_)[\w-]+()`),
	// A Bearer or Basic credential from an Authorization header.
	regexp.MustCompile(`(\b(?:[Bb]earer|Basic) )[\w.~+/=|-]+()`),
	// An Authorization header with any other scheme, such as Token, and a Cookie header with
	// several cookies.
	regexp.MustCompile(`(?i)(authorization\s*[=:]\s*)\[?[a-z][\w-]* +[^\s&]+()`),
	regexp.MustCompile(`(?i)(cookie\s*[=:]\s*)(?:[^\s;"']+; +)+\S+()`),
	// A tuple such as ("password", "value"), and a tuple such as auth=("user", "password").
	regexp.MustCompile(`(?i)(\(b?["'][\w-]*` + secretName + `["'],\s*)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(\bauth=)\w*\((?:'[^']*'?|"[^"]*"?|[^)])*\)?()`),
	// An XML element whose name indicates a secret, such as <password>.
	regexp.MustCompile(`(?i)(<[\w:-]*` + secretName + `>)[^<\s][^<]*()`),
	// The credentials passed to curl with -u or --user, on a command line or in an argument list.
	regexp.MustCompile(`(\bcurl\b.*?[\s,]["']?(?:-u|--user)(?:["'],\s*|\s+)["']?)[^\s"']+()`),
	regexp.MustCompile(`(\bcurl\b.*?\s["']?(?:-u|--user=)["']?)[^\s"',][^\s"']*()`),
	// The password passed to a MySQL or MariaDB client with -p.
	regexp.MustCompile(`(\b(?:mysql|mariadb).*?\s["']?-p)[^\s"']+()`),
	regexp.MustCompile(`(\b(?:mysql|mariadb).*?\s["']?-p["'])[^\s"',][^\s"']*()`),
	// The value of a setting, parameter, header, JSON field or dictionary entry whose name
	// indicates a secret.
	regexp.MustCompile(`(?i)(` + secretName + `(?:\\?["'])?\s*(?:=>|[=:])\s*)` + secretValue + `()`),
	// The values of key, pass, auth and sig. These names are also ordinary words, so their patterns
	// are stricter.
	regexp.MustCompile(`(?i)((?:[?&]key|(?:\b|_)(?:pass|auth|sig))=)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(["'_]pass\\?["']\s*:\s*)` + secretValue + `()`),
	regexp.MustCompile(`(?i)(\b(?:pass|auth):\s*)(?:"(?:\\.|[^"])*"?|'(?:\\.|[^'])*'?)()`),
	// The value of a flag such as --password, on a command line or in an argument list.
	regexp.MustCompile(`(?i)(--[\w-]*` + secretName + `(?:["'],)?\s+)` + secretValue + `()`),
}

// masker records which bytes of a text are secret.
type masker struct {
	text string
	// mayBeTruncated is set if the worker may have truncated the text.
	mayBeTruncated bool
	isSecret       []bool
	// secretWords is the set of lowercased words from passwords, which are masked wherever they
	// occur.
	secretWords map[string]bool
	// queriesInUserinfo holds the offset of each ? or # that was treated as part of a URL's
	// credentials, but could also be the start of a query or fragment.
	queriesInUserinfo []int
}

// Text replaces each recognized secret in text with "***". Set mayBeTruncated if the text may have been
// truncated.
//
// Every rule searches the original, unmasked text. Otherwise one rule could mask a field name that
// another rule needs in order to find its secret.
func Text(text string, mayBeTruncated bool) string {
	m := newMasker(text, mayBeTruncated)
	m.markAllUserinfo()
	m.markSecretWords()
	m.markQueries()
	searched := withoutURLUsers(text)
	for _, secret := range secrets {
		m.markMatches(searched, secret)
	}
	m.markWebhooks()
	return m.masked()
}

func newMasker(text string, mayBeTruncated bool) *masker {
	return &masker{text: text, mayBeTruncated: mayBeTruncated, isSecret: make([]bool, len(text)), secretWords: map[string]bool{}}
}

// masked returns the text with each run of secret bytes replaced by "***".
func (m *masker) masked() string {
	var masked strings.Builder
	for i := range len(m.text) {
		switch {
		case !m.isSecret[i]:
			masked.WriteByte(m.text[i])
		case i == 0 || !m.isSecret[i-1]:
			masked.WriteString("***")
		}
	}
	return masked.String()
}

func (m *masker) mark(start, end int) {
	for i := start; i < end; i++ {
		m.isSecret[i] = true
	}
}

// markMatches marks every secret that rule matches. After a match, it resumes searching at the
// start of the secret instead of its end, because the matched value may contain the field name of
// the next secret.
func (m *masker) markMatches(text []byte, rule *regexp.Regexp) {
	const endOfFirstGroup, startOfSecondGroup = 3, 4
	for from := 0; from < len(text); {
		match := rule.FindSubmatchIndex(text[from:])
		if match == nil {
			return
		}
		m.mark(from+match[endOfFirstGroup], from+match[startOfSecondGroup])
		from += max(match[endOfFirstGroup], 1)
	}
}

// withoutURLUsers returns a copy of text in which the user name of each URL is overwritten with
// underscores, preserving all offsets. Otherwise a user name such as x-access-token would be
// mistaken for the name of a secret, and the host would be masked as part of its value.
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
