package redact

import (
	"regexp"
	"strings"
)

// The secret of a webhook is a segment of its URL's path, and looks like the ID of a document. The
// rules therefore go by what precedes the segment. Most of them need no host, because some clients
// quote only the path.

const (
	// minTokenBytes is the length from which a segment of a webhook's path can be a secret.
	minTokenBytes = 16
	// slash also matches the escaped slash that some JSON encoders write.
	slash = `\\?/`
	// restOfPath matches up to the end of a URL's path, as a group.
	restOfPath = `(` + slash + `[^\s"'?#<>()]*)`
	// urllib3Separator is what urllib3 and requests print between a host and its path.
	urllib3Separator = `', port=\d+\): Max retries exceeded with url: `
)

// serviceSecrets match the paths of specific services, with the same two groups as in secrets.
var serviceSecrets = []*regexp.Regexp{
	// Slack: the ID of a workspace, further IDs, and the secret.
	pathRule(`(/(?:services|workflows|triggers|commands|actions)/[TE](?:\d[A-Z\d]*|[A-Z\d]{7,})/(?:[A-Z\d]+/)+)[\w-]+()`),
	// Discord.
	pathRule(`(/api/(?:v\d+/)?webhooks/\d{15,}/)[\w-]+()`),
	// Telegram.
	pathRule(`(/bot\d+(?::|%3[Aa]))[\w-]+()`),
	// Zapier.
	pathRule(`(/hooks/(?:catch|standard)/\d+/)[\w,-]+()`),
	// IFTTT.
	pathRule(`(/with/key/)[\w-]+()`),
	// PagerDuty.
	pathRule(`(/integration/)[[:xdigit:]]{32}(/enqueue)`),
	// Vercel.
	pathRule(`(/integrations/deploy/prj_\w+/)\w+()`),
}

// webhookPaths match the part of a path that follows a sign of a webhook.
var webhookPaths = []*regexp.Regexp{
	// A segment such as hooks, webhook, build_hooks or webhookb2.
	regexp.MustCompile(`(?i)/(?:[a-z]+[_-])?(?:web)?hooks?(?:b2|-test)?` + restOfPath),
	// A host such as hooks.example.org.
	regexp.MustCompile(`(?:^|[/\s"'@])(?:(?:web)?hooks?\.[\w.-]{2,}|hc-ping\.com)(?::\d+|` + urllib3Separator + `)?` + restOfPath),
}

var (
	pathSegment = regexp.MustCompile(`[\w@=~%+-]+(?:\.[\w@=~%+-]+)*`)
	// ordinarySegment matches a number, a file name, a name such as payment_intent.succeeded, and
	// the name of a React hook.
	ordinarySegment = regexp.MustCompile(`^\d+$|\.[a-z][a-z\d]{0,4}$|^[a-z]{1,15}(?:[_.-]+(?:[a-z]{1,15}|v\d))+$|^use[A-Z][a-z]`)
)

func pathRule(pattern string) *regexp.Regexp {
	return regexp.MustCompile(strings.ReplaceAll(pattern, "/", slash))
}

// markWebhooks marks the secrets in the paths of webhooks.
func (m *masker) markWebhooks() {
	if !strings.Contains(m.text, "/") {
		return
	}
	for _, rule := range serviceSecrets {
		m.markMatches([]byte(m.text), rule)
	}
	const startOfPath, endOfPath = 2, 3
	for _, rule := range webhookPaths {
		for _, match := range rule.FindAllStringSubmatchIndex(m.text, -1) {
			m.markTokens(match[startOfPath], match[endOfPath])
		}
	}
}

// markTokens marks each segment of a webhook's path that may be a secret. A segment that was cut
// off is always marked, because its length and form are unknown.
func (m *masker) markTokens(start, end int) {
	for _, match := range pathSegment.FindAllStringIndex(m.text[start:end], -1) {
		from, to := start+match[0], start+match[1]
		isCutOff := m.mayBeCut && strings.Trim(m.text[to:], ".") == ""
		if isCutOff || to-from >= minTokenBytes && !ordinarySegment.MatchString(m.text[from:to]) {
			m.mark(from, to)
		}
	}
}
