package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dlclark/regexp2"
)

// possessive matches a quantifier of PCRE that neither library knows. The plain quantifier accepts the same names, or more.
var possessive = regexp.MustCompile(`([^\\][*+?}])\+`)

// escape matches a quotation, which ends at \E or with the pattern, or another escape.
var escape = regexp.MustCompile(`(?s)\\Q.*?(\\E|$)|\\.`)

// unknownEscapes are those of PCRE that regexp2 would take for letters.
const unknownEscapes = "CEHKNRVXgho"

// ErrUnknownEscape says that only RabbitMQ can evaluate a pattern.
var ErrUnknownEscape = errors.New("the pattern has an escape that only PCRE knows")

// expandQuotations replaces each \Q...\E with single escapes. It also reports an escape that neither library knows.
func expandQuotations(pattern string) (expanded string, hasUnknownEscape bool) {
	expanded = escape.ReplaceAllStringFunc(pattern, func(text string) string {
		if quoted, isQuotation := strings.CutPrefix(text, `\Q`); isQuotation {
			return regexp.QuoteMeta(strings.TrimSuffix(quoted, `\E`))
		}
		if strings.ContainsAny(text, unknownEscapes) {
			hasUnknownEscape = true
		}
		return text
	})
	return expanded, hasUnknownEscape
}

const matchTime = 10 * time.Second

// Matches evaluates a pattern of RabbitMQ, whose syntax is PCRE's. Go's own package lacks the lookahead of `^(?!amq\.)`.
func Matches(pattern, name string) (bool, error) {
	pattern, hasUnknownEscape := expandQuotations(pattern)
	pattern = possessive.ReplaceAllString(pattern, "$1")
	if plain, err := regexp.Compile(pattern); err == nil {
		return plain.MatchString(name), nil
	}
	extended, err := regexp2.Compile(pattern, regexp2.RE2)
	if err != nil {
		return false, err
	}
	if hasUnknownEscape {
		return false, ErrUnknownEscape
	}
	extended.MatchTimeout = matchTime
	return extended.MatchString(name)
}

// IsPattern reports whether RabbitMQ may accept a pattern. It asks grep, if that has PCRE. Otherwise it leaves
// rare syntax to RabbitMQ.
func IsPattern(pattern string) bool {
	if hasPCRE := grepAccepts("."); hasPCRE {
		return grepAccepts(pattern)
	}
	_, err := Matches(pattern, "")
	return err == nil || errors.Is(err, ErrUnknownEscape) || specialGroup.MatchString(pattern)
}

// specialGroup matches the start of an extension of PCRE, such as `(?|` or `(*FAIL`.
var specialGroup = regexp.MustCompile(`\((\?|\*[A-Z])`)

func grepAccepts(pattern string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), matchTime)
	defer cancel()
	grep := exec.CommandContext(ctx, "grep", "-qP", "-e", pattern+"|.")
	grep.Stdin = strings.NewReader("x\n")
	return grep.Run() == nil
}

// matcher reports whether a policy's pattern matches a name.
type matcher func(pattern, name string) (bool, error)

// matcher asks the broker only where Matches fails, and only once, since each call of rabbitmqctl starts Erlang.
func (b Broker) matcher(ctx context.Context) matcher {
	type question struct{ pattern, name string }
	answers := make(map[question]bool)
	return func(pattern, name string) (bool, error) {
		if matches, isKnown := answers[question{pattern, name}]; isKnown {
			return matches, nil
		}
		matches, err := Matches(pattern, name)
		if err != nil {
			err = b.within(ctx, func(ctx context.Context) (err error) {
				matches, err = b.Admin.matches(ctx, pattern, name)
				return err
			})
		}
		if err == nil {
			answers[question{pattern, name}] = matches
		}
		return matches, err
	}
}

func ourPolicyName(queue string) string { return "fencerider." + queue }

func (p *plan) ourPolicy(queue string) (policy, bool) {
	return find(p.have.Policies, func(o policy) bool { return o.VHost == p.vhost && o.Name == ourPolicyName(queue) })
}

func (p *plan) lookUp(list []resource, name string) (resource, bool) {
	return find(list, func(r resource) bool { return r.VHost == p.vhost && r.Name == name })
}

// matching returns the user's policies whose patterns match a queue, the highest priority first.
func (p *plan) matching(queue string) (found []policy, err error) {
	for _, candidate := range p.have.Policies {
		if candidate.VHost != p.vhost || candidate.Name == ourPolicyName(queue) {
			continue
		}
		if matches, err := p.matches(candidate.Pattern, queue); err != nil {
			return nil, fmt.Errorf("queue %s: cannot tell whether the pattern of the policy %s matches it: %w", queue, candidate.Name, err)
		} else if matches {
			found = append(found, candidate)
		}
	}
	slices.SortFunc(found, func(a, b policy) int { return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Name, b.Name)) })
	return found, nil
}

// unsupportedKeys returns the keys for which RabbitMQ skips a whole policy for a type of queue.
func (p *plan) unsupportedKeys(queueType string) []string {
	keys := []string{"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}
	if queueType == "quorum" {
		return append(keys, "max-priority", "queue-mode", "queue-master-locator",
			"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure")
	}
	var major, minor int
	_, _ = fmt.Sscanf(p.have.Version, "%d.%d", &major, &minor) // an unknown version counts as the latest
	if major == 3 {
		keys = append(keys, "queue-leader-locator")
	}
	if major != 3 || minor >= 13 {
		keys = append(keys, "max-in-memory-length", "max-in-memory-bytes", "target-group-size")
	}
	return append(keys, "delivery-limit", "dead-letter-strategy")
}

// typeOf returns the type of a queue. The management API names it only among the arguments.
func typeOf(queue resource) string {
	declared := strings.Trim(string(queue.Arguments["x-queue-type"]), `"`)
	if declared == "quorum" || declared == "stream" {
		return declared
	}
	return cmp.Or(queue.Type, "classic")
}

// usersPolicy returns the policy that would apply to a queue without ours. It is zero if there is none.
func (p *plan) usersPolicy(name string) (policy, error) {
	matching, err := p.matching(name)
	if err != nil {
		return policy{}, err
	}
	queue, exists := p.lookUp(p.have.Queues, name)
	kind := typeOf(queue)
	dependsOnType := func(o policy) bool { return o.ApplyTo == "classic_queues" || o.ApplyTo == "quorum_queues" }
	switch {
	case kind != "classic" && kind != "quorum":
		return policy{}, fmt.Errorf("queue %s: only classic and quorum queues have dead letters", name)
	case !exists && slices.ContainsFunc(matching, dependsOnType):
		return policy{}, fmt.Errorf("queue %s: declare it first, since its policy depends on its type", name)
	}
	applying := slices.DeleteFunc(matching, func(o policy) bool {
		isUnsupported := exists && slices.ContainsFunc(p.unsupportedKeys(kind), func(key string) bool { return o.Keys[key] != nil })
		return isUnsupported || !slices.Contains([]string{"all", "queues", kind + "_queues"}, o.ApplyTo)
	})
	switch {
	case len(applying) == 0:
		return policy{}, nil
	case len(applying) > 1 && applying[0].Priority == applying[1].Priority:
		return policy{}, fmt.Errorf("queue %s: RabbitMQ may apply the policy %s or %s; give them different priorities",
			name, applying[0].Name, applying[1].Name)
	}
	return applying[0], nil
}

// setPolicy gives a queue a policy of its own, since only the policy with the highest priority applies.
func (p *plan) setPolicy(queue string, keys table) error {
	matching, err := p.matching(queue)
	if err != nil {
		return err
	}
	priority := 1
	if len(matching) > 0 {
		priority = max(1, matching[0].Priority+1)
	}
	if old, exists := p.ourPolicy(queue); exists && old.Priority == priority && old.Keys.String() == keys.String() {
		p.say("queue %s: policy unchanged", queue)
		return nil
	}
	p.added.Policies = append(p.added.Policies, policy{p.vhost, ourPolicyName(queue), "^" + regexp.QuoteMeta(queue) + "$", "queues", priority, keys})
	p.say("queue %s: set the policy %s to %s", queue, ourPolicyName(queue), keys)
	return nil
}
