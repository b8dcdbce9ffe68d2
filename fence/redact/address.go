package redact

import (
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	quotes = `"'`
	// minRepeatedBytes is the minimum length at which a word from a password is also masked
	// everywhere else in the text.
	minRepeatedBytes = 3
	// host matches a host name or a bracketed IPv6 address, with an optional port.
	host = `(?:\[[^\]]*\]|[^:]*)(?::\d{0,5})?`
	// plainHost is a stricter version of host that allows only the usual host name characters.
	plainHost = `(?:\[[^\]]*\]|[\pL\pN_.%-]+)(?::\d{1,5})?`
)

var (
	// validHosts matches a URL's list of hosts, followed by any punctuation from the surrounding
	// sentence.
	validHosts = regexp.MustCompile(`^` + host + `(?:[,;]` + host + `)*[.,;:)\]}>"'\\]*$`)
	// plainHosts matches a list of hosts that have only the usual characters and numeric ports. It
	// also matches "http:" and "https:", which look like a host when a URL is missing a slash.
	plainHosts = regexp.MustCompile(`^(?:https?:|(?:` + plainHost + `(?:[,;]` + plainHost + `)*)?)$`)
	// certainHost matches text that is almost certainly a host and not a user name: an IPv6
	// address, localhost, or a name with a dot.
	certainHost = regexp.MustCompile(`^(?:\[|localhost\b|[^:.]+\.[^:.])`)
	// validUserinfo matches a user:password part that every URL parser accepts.
	validUserinfo = regexp.MustCompile(`^(?:[\w.~!$&'()*+,;=:-]|%[[:xdigit:]]{2})*$`)
	// schemeOrUser matches a URL scheme such as "amqp://", or a prefix such as "app:" that may be
	// the user name in an address without a scheme.
	schemeOrUser = regexp.MustCompile(`[\w.+-]*:(?://)?`)
	// parameter matches the "name=" at the start of a query parameter. It doesn't match "name==",
	// which is more likely the padded end of a base64 token.
	parameter  = regexp.MustCompile(`^[\w.$%\[\]-]+=(?:[^=]|$)`)
	namedQuery = regexp.MustCompile(`\?[\w.$%\[\]-]+=`)
	word       = regexp.MustCompile(`[\pL\pN]+`)
)

func isWordRune(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// addressEnd returns the end offset of the address that contains position. A quoted address extends
// to its closing quote, and an unquoted address to the next space.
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
		// Error messages often don't escape quotes within a value, so a quote that is followed by a
		// letter or digit doesn't count as the closing quote.
		if next, _ := utf8.DecodeRuneInString(m.text[i+1:]); !isWordRune(next) {
			return i
		}
	}
	return len(m.text)
}

// indexOrEnd returns the offset of the first of the given characters in m.text[start:end], or end
// if none of them occurs. The offset is relative to the whole text.
func (m *masker) indexOrEnd(start, end int, characters string) int {
	if i := strings.IndexAny(m.text[start:end], characters); i >= 0 {
		return start + i
	}
	return end
}

// markAllUserinfo marks the credentials in every address as secret, whether or not the address has
// a scheme.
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

// isUserinfoWithoutScheme reports whether the "name:" at m.text[start:behindColon] is the start of
// credentials in an address without a scheme, such as app:secret@db.
func (m *masker) isUserinfoWithoutScheme(start, behindColon int) bool {
	// Credentials can start with a colon if the user name is empty. Don't confuse that with a colon
	// after a quoted name, as in "mail":"ada@example.org".
	before, _ := utf8.DecodeLastRuneInString(strings.TrimRight(m.text[:start], quotes+`\`))
	if m.text[start] == ':' && isWordRune(before) {
		return false
	}
	end := max(behindColon, m.addressEnd(start))
	password, _, hasHost := strings.Cut(m.text[behindColon:end], "@")
	if strings.HasPrefix(password, " ") || strings.Contains(password, "://") {
		return false
	}
	return hasHost || m.isTruncatedAt(end) && !validHosts.MatchString(m.text[start:m.indexOrEnd(start, end, "/?# ")])
}

// isTruncatedAt reports whether position is the end of a text that the worker may have truncated.
func (m *masker) isTruncatedAt(position int) bool { return m.mayBeTruncated && position == len(m.text) }

// markUserinfo marks the credentials of one address as secret, and returns the end offset of its
// host. start is the offset just after the scheme.
//
// A password can contain any character, including those that normally terminate the host. The
// credentials are therefore extended to each following @ until a valid host comes after it.
//
// The password is also masked elsewhere in the text, but only if the address has a scheme. Without
// a scheme, harmless names such as s3:GetObject look too much like user:password.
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
			// This address is ambiguous: db:5984/users/ada@example.org looks like the credentials
			// in app:12/secret@db, and db/ada@example.org looks like app/secret@db. Leave the
			// apparent host visible, and mask the path up to the @.
			m.mark(hostEnd+1, at)
		case !hasUserinfo && m.isTruncatedAt(hostEnd):
			m.mark(start, hostEnd) // The @ may have been truncated, so this could be credentials.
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

// beginsUserinfo reports whether the apparent host m.text[hostStart:hostEnd] is more likely the
// start of the credentials. That is the case if an @ comes later in the address, and the host
// either contains unusual characters or is directly followed by a #.
func (m *masker) beginsUserinfo(hostStart, hostEnd, end int) bool {
	rest := m.text[hostEnd:end]
	return strings.Contains(rest, "@") && (rest[0] == '#' || !plainHosts.MatchString(m.text[hostStart:hostEnd]))
}

// recordQueryBefore remembers a query or fragment that starts between a possible host and a later
// @. That @ may belong to a query value instead of ending the credentials, so the query's values
// must be masked too.
func (m *masker) recordQueryBefore(hostEnd, at int) {
	if i := m.indexOrEnd(hostEnd, at, "?#"); i < at && parameter.MatchString(m.text[i+1:]) {
		m.queriesInUserinfo = append(m.queriesInUserinfo, i)
	}
}

// nextAt returns the offset of the next @ between position and end. If mayHaveSpace is set, the
// password may contain a space, so the search continues past end until the next URL.
func (m *masker) nextAt(position, end int, mayHaveSpace bool) (at int, found bool) {
	if at = m.indexOrEnd(position, end, "@"); at < end {
		return at, true
	}
	between, _, found := strings.Cut(m.text[end:], "@")
	return end + len(between), mayHaveSpace && found && !strings.Contains(between, "://")
}

// findAtSignInPath returns the offset of the last @ that comes after the host and before the first
// name=value parameter of the query.
func (m *masker) findAtSignInPath(hostEnd, end int) (at int, found bool) {
	if query := namedQuery.FindStringIndex(m.text[hostEnd:end]); query != nil {
		end = hostEnd + query[0]
	}
	i := strings.LastIndexByte(m.text[hostEnd:end], '@')
	return hostEnd + i, i >= 0
}

// markPasswordWithoutHost marks and returns the password in an incomplete address such as
// app:secret. Such addresses occur because Go's error messages truncate a URL at a # in its
// password.
func (m *masker) markPasswordWithoutHost(start, end int) string {
	if m.mayBeTruncated && !strings.ContainsAny(m.text[end:], quotes) {
		end = len(m.text) // The password may contain spaces, so mask the rest of the text.
	}
	password := min(m.indexOrEnd(start, end, ":")+1, end)
	m.mark(password, end)
	return m.text[password:end]
}

// markRepetitions registers each word of password to be masked throughout the text. When a URL
// parser fails on the credentials, its error quotes the part that it mistook for a port or a host.
func (m *masker) markRepetitions(password string) {
	for _, part := range word.FindAllString(password, -1) {
		if len(part) >= minRepeatedBytes {
			m.secretWords[strings.ToLower(part)] = true
		}
	}
}

// markSecretWords marks every word in the text that also occurs in a password, because a parser's
// error message may quote part of the password.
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

// markQueries marks every value in a query or fragment as secret, even if the text contains only a
// path and not a full URL. Credentials must be marked first, so that a ? within a password isn't
// mistaken for the start of a query.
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
	// Mark the queries inside possible credentials last. The loop above skips marked bytes, so
	// marking them earlier could make it miss another question mark.
	for _, i := range m.queriesInUserinfo {
		m.markValues(i)
	}
}

// markValues marks each value of the query or fragment whose ? or # is at position. It returns the
// end offset of the last value.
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
