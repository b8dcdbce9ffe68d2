package redact

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	quotes = `"'`
	// minRepeatedBytes is the length from which a part of a password is masked wherever it stands.
	minRepeatedBytes = 3
	// host matches a name or an address of IPv6, with or without a port.
	host = `(?:\[[^\]]*\]|[^:]*)(?::\d{0,5})?`
	// plainHost is a host as people write it.
	plainHost = `(?:\[[^\]]*\]|[\pL\pN_.%-]+)(?::\d{1,5})?`
)

var (
	// validHosts matches the hosts of a URL, and the punctuation of the sentence behind them.
	validHosts = regexp.MustCompile(`^` + host + `(?:[,;]` + host + `)*[.,;:)\]}>"'\\]*$`)
	// plainHosts matches hosts without an odd character, whose ports are numbers. http: is a scheme that has lost a slash.
	plainHosts = regexp.MustCompile(`^(?:https?:|(?:` + plainHost + `(?:[,;]` + plainHost + `)*)?)$`)
	// certainHost matches a host that hardly is a user's name.
	certainHost = regexp.MustCompile(`^(?:\[|localhost\b|[^:.]+\.[^:.])`)
	// validUserinfo matches a login that every parser of URLs accepts.
	validUserinfo = regexp.MustCompile(`^(?:[\w.~!$&'()*+,;=:-]|%[[:xdigit:]]{2})*$`)
	// schemeOrUser matches the beginning of a URL, or a name that may be the user of a login without a scheme.
	schemeOrUser = regexp.MustCompile(`[\w.+-]*:(?://)?`)
	// parameter matches the name of a query's parameter. A second = would make it the end of a token in base64.
	parameter  = regexp.MustCompile(`^[\w.$%\[\]-]+=(?:[^=]|$)`)
	namedQuery = regexp.MustCompile(`\?[\w.$%\[\]-]+=`)
	word       = regexp.MustCompile(`[\pL\pN]+`)
)

func isWordRune(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// addressEnd returns the end of the address that has a position: its closing quote, or else the next space.
func (m *masker) addressEnd(position int) int {
	wordStart := strings.LastIndexByte(m.text[:position], ' ') + 1
	opening := strings.LastIndexAny(m.text[wordStart:position], quotes)
	if opening < 0 {
		return m.indexOrEnd(position, len(m.text), " ")
	}
	opening += wordStart
	isEscaped := func(i int) bool { return i > 0 && m.text[i-1] == '\\' }
	for i := position; i < len(m.text); i++ {
		if m.text[i] != m.text[opening] || isEscaped(i) != isEscaped(opening) {
			continue
		}
		// Many errors do not escape a quote inside their value.
		if next, _ := utf8.DecodeRuneInString(m.text[i+1:]); !isWordRune(next) {
			return i
		}
	}
	return len(m.text)
}

// indexOrEnd returns the position of the first of some characters between two positions, or else the end.
func (m *masker) indexOrEnd(start, end int, characters string) int {
	if i := strings.IndexAny(m.text[start:end], characters); i >= 0 {
		return start + i
	}
	return end
}

// markAllUserinfo marks the login of each address, with or without a scheme.
func (m *masker) markAllUserinfo() {
	hostEnd := 0
	for _, match := range schemeOrUser.FindAllStringIndex(m.text, -1) {
		switch start, end := match[0], match[1]; {
		case m.text[end-1] == '/':
			hostEnd = m.markUserinfo(end, m.addressEnd(end), true)
		case start >= hostEnd && m.isUserinfoWithoutScheme(start, end):
			hostEnd = m.markUserinfo(start, m.addressEnd(start), false)
		}
	}
}

// isUserinfoWithoutScheme reports whether a name and its colon begin a text such as app:secret@db.
func (m *masker) isUserinfoWithoutScheme(start, behindColon int) bool {
	// A login may have no user. In "mail":"ada@example.org", the colon follows a name.
	before, _ := utf8.DecodeLastRuneInString(strings.TrimRight(m.text[:start], quotes+`\`))
	if m.text[start] == ':' && isWordRune(before) {
		return false
	}
	end := max(behindColon, m.addressEnd(start))
	password, _, hasHost := strings.Cut(m.text[behindColon:end], "@")
	if strings.HasPrefix(password, " ") || strings.Contains(password, "://") {
		return false
	}
	return hasHost || m.isCutAt(end) && !validHosts.MatchString(m.text[start:m.indexOrEnd(start, end, "/?# ")])
}

// isCutAt reports whether the worker may have cut the text at a position.
func (m *masker) isCutAt(position int) bool { return m.mayBeCut && position == len(m.text) }

// markUserinfo marks the login of an address, which starts behind its scheme. It returns the end of the host.
//
// A password may have any character, also one that ends the host. So the login goes on from @ to @
// until a host follows.
//
// Only a password behind a scheme is also masked elsewhere in the text. Other names have a colon, too, as s3:GetObject has.
func (m *masker) markUserinfo(start, end int, hasScheme bool) (hostEnd int) {
	hostStart := start
	for {
		hostEnd = m.indexOrEnd(hostStart, end, "/?# ")
		hostStart += strings.LastIndexByte(m.text[hostStart:hostEnd], '@') + 1
		hosts := m.text[hostStart:hostEnd]
		hasUserinfo := hostStart > start
		isHost := validHosts.MatchString(hosts)
		if !isHost || m.beginsUserinfo(hostStart, hostEnd, end) {
			at, found := m.nextAt(hostEnd, end, !hasUserinfo)
			if !found {
				password := m.markPasswordWithoutHost(hostStart, end)
				if hasScheme {
					m.markRepetitions(password)
				}
				break
			}
			if isHost {
				m.recordQueryBefore(hostEnd, at)
			}
			hostStart = at + 1
			end = max(end, m.indexOrEnd(at, len(m.text), " "))
			continue
		}

		at, found := m.findAtSignInPath(hostEnd, end)
		isCertain := certainHost.MatchString(hosts)
		hasPort := strings.Contains(hosts, ":")
		switch {
		case found && hasUserinfo && !isCertain && !hasPort:
			hostStart = m.indexOrEnd(hostEnd, end, "@") + 1
			continue
		case found && (hasUserinfo || hosts != "" && !isCertain):
			// db:5984/users/ada@example.org looks like app:12/secret@db, and db/ada@example.org like app/secret@db.
			// The host stays, and the path goes.
			m.mark(hostEnd+1, at)
		case !hasUserinfo && m.isCutAt(hostEnd):
			m.mark(start, hostEnd) // the cut may have taken the @
		}
		break
	}
	if hostStart > start {
		m.mark(start, hostStart-1)
		if userinfo := m.text[start : hostStart-1]; hasScheme && !validUserinfo.MatchString(userinfo) {
			_, password, _ := strings.Cut(userinfo, ":")
			m.markRepetitions(password)
		}
	}
	return hostEnd
}

// beginsUserinfo reports whether a text that could be a host is rather the beginning of a login: an @ follows
// in the address, and the host is odd, or the address has a fragment and no path.
func (m *masker) beginsUserinfo(hostStart, hostEnd, end int) bool {
	rest := m.text[hostEnd:end]
	return strings.Contains(rest, "@") && (rest[0] == '#' || !plainHosts.MatchString(m.text[hostStart:hostEnd]))
}

// recordQueryBefore notes a query or a fragment that begins between a possible host and an @.
// That @ may be part of a value, and not the end of a login.
func (m *masker) recordQueryBefore(hostEnd, at int) {
	if i := m.indexOrEnd(hostEnd, at, "?#"); i < at && parameter.MatchString(m.text[i+1:]) {
		m.queriesInUserinfo = append(m.queriesInUserinfo, i)
	}
}

// nextAt returns the position of the next @ of an address. mayHaveSpace lets it look behind the
// address's end, up to the next URL.
func (m *masker) nextAt(position, end int, mayHaveSpace bool) (at int, found bool) {
	if at = m.indexOrEnd(position, end, "@"); at < end {
		return at, true
	}
	between, _, found := strings.Cut(m.text[end:], "@")
	return end + len(between), mayHaveSpace && found && !strings.Contains(between, "://")
}

// findAtSignInPath returns the position of the last @ between a host and the named values of its query.
func (m *masker) findAtSignInPath(hostEnd, end int) (at int, found bool) {
	if query := namedQuery.FindStringIndex(m.text[hostEnd:end]); query != nil {
		end = hostEnd + query[0]
	}
	i := strings.LastIndexByte(m.text[hostEnd:end], '@')
	return hostEnd + i, i >= 0
}

// markPasswordWithoutHost marks and returns what follows the colon in app:secret. Go's errors end a URL at a # in its password.
func (m *masker) markPasswordWithoutHost(start, end int) string {
	if m.mayBeCut && !strings.ContainsAny(m.text[end:], quotes) {
		end = len(m.text) // the password may have a space
	}
	password := min(m.indexOrEnd(start, end, ":")+1, end)
	m.mark(password, end)
	return m.text[password:end]
}

// markRepetitions marks each word of a password in the whole text. A parser that fails at a login
// quotes the part that it has taken for a port or a host.
func (m *masker) markRepetitions(password string) {
	for _, part := range word.FindAllString(password, -1) {
		if len(part) >= minRepeatedBytes {
			m.secretWords[strings.ToLower(part)] = true
		}
	}
}

// markSecretWords marks each word of the text that is also a word of a password, since a parser may have quoted it.
func (m *masker) markSecretWords() {
	if len(m.secretWords) == 0 {
		return
	}
	for _, match := range word.FindAllStringIndex(m.text, -1) {
		if m.secretWords[strings.ToLower(m.text[match[0]:match[1]])] {
			m.mark(match[0], match[1])
		}
	}
}

// markQueries marks each value of a query or a fragment, also where the text has only a path.
// A ? in a password begins no query, so the logins must be marked first.
func (m *masker) markQueries() {
	for i := 0; i < len(m.text); i++ {
		if m.isSecret[i] || m.text[i] != '?' && m.text[i] != '#' {
			continue
		}
		before := m.text[strings.LastIndexByte(m.text[:i], ' ')+1 : i]
		isBehindPath := m.text[i] == '?' && strings.Contains(before, "/")
		if !isBehindPath && !parameter.MatchString(m.text[i+1:]) {
			continue
		}
		i = m.markValues(i)
	}
	// These come last, since their marks could hide another ? from the loop above.
	for _, i := range m.queriesInUserinfo {
		m.markValues(i)
	}
}

// markValues marks each value behind the ? or # at a position, and returns the end of the last one.
func (m *masker) markValues(position int) int {
	end := m.addressEnd(position)
	for position < end {
		value := position + 1
		position = m.indexOrEnd(value, end, "&")
		if parameter.MatchString(m.text[value:position]) {
			value = m.indexOrEnd(value, position, "=") + 1
		}
		m.mark(value, position)
	}
	return position
}
