package policy

import (
	"errors"
	"slices"

	"go.yaml.in/yaml/v3"
)

// maxConditions is the maximum number of conditions in a rule's "when" field.
const maxConditions = 8

// condition is one entry of a job rule's "when" field. It holds if the value of source matches any
// of the patterns.
type condition struct {
	source   source
	patterns []Glob
}

// kindOfJob is a job rule's "when" field: a list of conditions that must all hold. A rule without
// conditions applies to every job in its queue.
type kindOfJob []condition

// matches reports whether a job meets all conditions. A condition fails if its source is missing
// from the job. An ambiguous value, such as a duplicate JSON field, is an error instead, because
// such a job must not fall through to a later rule and use that rule's lease.
func (k kindOfJob) matches(get lookup) (bool, *ResolveError) {
	for _, c := range k {
		text, err := get(c.source)
		if problem, _ := errors.AsType[sourceProblem](err); err != nil && !problem.missing() {
			return false, &ResolveError{Component: "when", Source: c.source.raw, Problem: err.Error()}
		}
		if err != nil || !slices.ContainsFunc(c.patterns, func(g Glob) bool { return g.Match(text) }) {
			return false, nil
		}
	}
	return true, nil
}

// covers reports whether every job that matches other is known to match k too.
func (k kindOfJob) covers(other kindOfJob) bool {
	for _, c := range k {
		i := slices.IndexFunc(other, func(o condition) bool { return o.source.raw == c.source.raw })
		uncovered := func(pattern Glob) bool {
			return !slices.ContainsFunc(c.patterns, func(g Glob) bool { return g.covers(pattern) })
		}
		if i < 0 || slices.ContainsFunc(other[i].patterns, uncovered) {
			return false
		}
	}
	return true
}

// readsContent reports whether any condition reads the message body or an AMQP property, which are
// only available under "acquire: on_delivery".
func (k kindOfJob) readsContent() bool {
	return slices.ContainsFunc(k, func(c condition) bool { return c.source.kind == sourceBody || c.source.kind == sourceProperty })
}

// memoized returns a lookup that caches its results, so that a source is read only once even if
// several rules test it.
func (get lookup) memoized() lookup {
	type result struct {
		text string
		err  error
	}
	results := map[string]result{}
	return func(s source) (string, error) {
		r, known := results[s.raw]
		if !known {
			r.text, r.err = get(s)
			results[s.raw] = r
		}
		return r.text, r.err
	}
}

// kindOfJob parses a job rule's "when" field. n is nil if the rule omits the field.
func (p *parser) kindOfJob(n *yaml.Node, at string) (kind kindOfJob) {
	if n == nil {
		return nil
	}
	if n.Kind != yaml.MappingNode || len(n.Content) == 0 || len(n.Content) > 2*maxConditions {
		p.problem(n, at, "must map 1 to %d sources to patterns, as in {header.task: tasks.ship}", maxConditions)
		return nil
	}
	for pair := range slices.Chunk(n.Content, 2) {
		name, ok := p.text(pair[0], at)
		s, sides, err := readSource(name)
		switch s.raw = name; {
		case !ok:
		case err != nil:
			p.problem(pair[0], at, "%s: %v", name, err)
		case sides&deliverySide == 0:
			p.problem(pair[0], at, "%q is not a valid source for a job; write the source without braces, "+
				"as in header.task, type or body.kind", name)
		case slices.ContainsFunc(kind, func(c condition) bool { return c.source.raw == name }):
			p.problem(pair[0], at, "source %q is listed twice; list it once, with a list of patterns", name)
		default:
			p.checkHeader(pair[0], at, &s)
			kind = append(kind, condition{s, p.patterns(pair[1], join(at, name), s)})
		}
	}
	return kind
}

// patterns parses the value of a "when" condition, which is one wildcard pattern or a list of
// patterns.
func (p *parser) patterns(n *yaml.Node, at string, of source) (patterns []Glob) {
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		if items = p.list(n, at); len(n.Content) == 0 {
			p.problem(n, at, "must not be an empty list")
		}
	}
	for _, item := range items {
		if g, ok := p.glob(item, at, func(Glob) error { return nil }); ok {
			patterns = append(patterns, g)
			if why := whyUnmatched(of, item); why != "" {
				p.warn(item, at, "%q will not match: %s", item.Value, why)
			}
		}
	}
	return patterns
}

// checkEarlierAcks validates the job rule r against the rules before it: r must be reachable, and
// all rules for a queue must agree on whether the worker or the sidecar acquires the leases. They
// must agree because the sidecar sets up a consumer before it sees the first job.
func (p *parser) checkEarlierAcks(n *yaml.Node, r ackRule) {
	byWorker := r.identity != nil && !r.onDelivery
	if byWorker && r.kind.readsContent() {
		p.problem(n, r.at+".when", "reads the message body or an AMQP property, which requires acquire: %s", acquireOnDelivery)
	}
	for _, c := range r.kind {
		if c.source.kind == sourceQueue && !slices.ContainsFunc(c.patterns, r.queue.overlaps) {
			p.warn(n, r.at+".when.queue", "will not match, because the rule only applies to queue %q", r.queue)
		}
	}
	needsWholeJob := r.needsWholeJob()
	for i := range p.policy.rabbit.acks {
		earlier := &p.policy.rabbit.acks[i]
		if earlier.queue.covers(r.queue) && earlier.kind.covers(r.kind) {
			p.problem(n, r.at, "this rule is never reached, because %s comes first and matches all of its jobs", earlier.at)
		}
		earlierByWorker := earlier.identity != nil && !earlier.onDelivery
		disagree := byWorker && earlier.needsWholeJob() || earlierByWorker && needsWholeJob
		if !disagree || earlier.kind == nil || !earlier.queue.overlaps(r.queue) {
			continue
		}
		takesRest := func(between ackRule) bool {
			return between.kind == nil && (between.queue.covers(earlier.queue) || between.queue.covers(r.queue))
		}
		if !slices.ContainsFunc(p.policy.rabbit.acks[i:], takesRest) {
			p.problem(n, r.at, "this rule can match the same queue as %s, so both rules must use acquire: %s",
				earlier.at, acquireOnDelivery)
		}
	}
}

// needsWholeJob reports whether the sidecar must read a job's entire message before it can deliver
// the job to the worker.
func (r ackRule) needsWholeJob() bool { return r.onDelivery || r.kind.readsContent() }
