package redact

import (
	"regexp"
	"strings"
)

// secretName matches a name whose value is a secret, such as db_password or X-Amz-Signature.
const secretName = `(?:password|passwd|passphrase|pwd|secret|token|credentials?|signature|authorization|cookie|session[_-]?id|` +
	`(?:api|access|account|private|secret|encryption|signing|master)[_ -]?key)(?:[_-][\w-]*)?`

// quotedText matches a text in quotes, also in those of JSON inside a string. The end of the text
// may have taken the closing quote.
const quotedText = `(?:[bu]?"(?:\\.|[^"])*"?|[bu]?'(?:\\.|[^'])*'?|\\"(?:\\[^"]|[^\\])*(?:\\")?)`

const secretValue = `(?:` + quotedText + `|[^\s&]+)`

// urlUser matches the login of a URL up to its first @. The group is the user.
var urlUser = regexp.MustCompile(`://([\w.-]+):[^\s@]*@`)

// secrets are the known forms of a secret, besides the logins and queries of addresses.
// The first group is the text before the secret, and the second the text behind it.
// Each rule rather masks too much: a password may have any character.
var secrets = []*regexp.Regexp{
	// The end of a login that a parser has taken for a path or a host.
	regexp.MustCompile(`()[^\s"'/@?]+(@[\w.-]+:\d{2,5}\b)`),
	regexp.MustCompile(`(?i)(host ?(?:name)?[ =]["'])[^"']*(@)`),
	// The beginning of a password that a parser has taken for a port.
	regexp.MustCompile(`(?i)(\bport\b[a-z :(.]{1,45})` + quotedText + `()`),
	regexp.MustCompile(`(?i)(\bvalue )` + quotedText + `([a-z ]+"port")`),
	// Other parts of an address that does not parse.
	regexp.MustCompile(`(URL escape )` + quotedText + `()`),
	regexp.MustCompile(`(missing "=" after ").*?(" in connection info|$)`),
	regexp.MustCompile(`(invalid connection option ").*?("?$)`),
	// A further value of a query, behind one with a space.
	regexp.MustCompile(`(&[\w.$%\[\]-]+=)[^\s&"']+()`),
	// A header that is called invalid. Its name is the whole line if somebody has not split that.
	regexp.MustCompile(`(?i)(\bheader\b[\w -]{0,60}?\b(?:value|name|part)(?: must be [\w ]+)?(?:: *|[ (\[]+))b?["'].*()`),
	regexp.MustCompile(`(?i)(\bheader (?:field )?value: *|\bvalue for header \{[^:]*: ).+()`),
	regexp.MustCompile(`(?i)(\bvalue )` + quotedText + `( for header)`),
	regexp.MustCompile(`(?i)^((?:Headers\.\w+: )?).+( is (?:an invalid|not (?:an? )?(?:valid|legal)) (?:HTTP )?header (?:value|name))`),
	regexp.MustCompile(`(\bHeaders\.\w+: )".*?( is an invalid|$)`),
	// The login of a data source for MySQL in Go.
	regexp.MustCompile(`()[^\s"']+(@(?:tcp|unix)\()`),
	// An API key of a sidecar.
	regexp.MustCompile(`(?i)(star_sk_v\d+_)[\w-]+()`),
	// The value of the header Authorization.
	regexp.MustCompile(`(\b(?:[Bb]earer|Basic) )[\w.~+/=|-]+()`),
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

// masker records which bytes of a text are secret.
type masker struct {
	text string
	// mayBeCut is set if the worker may have cut the end of the text.
	mayBeCut bool
	isSecret []bool
	// secretWords has parts of passwords, in lower case.
	secretWords map[string]bool
	// queriesInUserinfo has the position of each ? or # of a login that may as well begin a query.
	queriesInUserinfo []int
}

// Text replaces each secret of a known form by three stars. Every rule reads the whole text, since one may take the name of
// another's secret for a value. mayBeCut says that the end of the text may be missing.
func Text(text string, mayBeCut bool) string {
	m := newMasker(text, mayBeCut)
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

func newMasker(text string, mayBeCut bool) *masker {
	return &masker{text: text, mayBeCut: mayBeCut, isSecret: make([]bool, len(text)), secretWords: map[string]bool{}}
}

// masked returns the text with three stars in place of each secret.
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

// markMatches marks each secret that one rule finds. It searches on from the start of a secret, since what it takes
// for a value may hold the name of the next one.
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
