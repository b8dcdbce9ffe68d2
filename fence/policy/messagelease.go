package policy

import (
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// MessageLease is the ID and fencing token of a StarIntel lease that a message carries. StarIntel
// can acquire a key's lease on behalf of the worker that it sends a job to. The zero value means
// that the message carries no lease.
type MessageLease = leaseclient.StarIntelLease

// messageLeaseTemplate reads a [MessageLease] from a message.
type messageLeaseTemplate struct{ leaseID, token Template }

// read returns the StarIntel lease that a message carries. It returns the zero value if the lease
// ID or the token is missing or malformed, in which case the rule behaves as if it had no "adopt"
// field.
func (t *messageLeaseTemplate) read(get lookup) MessageLease {
	if t == nil {
		return MessageLease{}
	}
	id, _, err := t.leaseID.render(get)
	if err != nil || leaseclient.ValidateIdentifier("lease_id", id) != nil {
		return MessageLease{}
	}
	text, _, err := t.token.render(get)
	if err != nil {
		return MessageLease{}
	}
	token, err := strconv.ParseUint(text, 10, 64)
	if err != nil || token == 0 || token > leaseclient.MaxToken {
		return MessageLease{}
	}
	return MessageLease{LeaseID: id, Token: token}
}

// messageLease parses a rule's "adopt" field, which says where a message carries its lease ID and
// fencing token.
func (p *parser) messageLease(n *yaml.Node, at string, where side) *messageLeaseTemplate {
	if n == nil {
		return nil
	}
	m := p.object(n, at, "lease_id", "fencing_token")
	if m == nil {
		return nil
	}
	var t messageLeaseTemplate
	for name, into := range map[string]*Template{"lease_id": &t.leaseID, "fencing_token": &t.token} {
		v := m[name]
		if v == nil {
			p.problem(n, at, "the required field %s is missing", name)
			continue
		}
		*into = p.plainTemplate(v, at+"."+name, where)
	}
	return &t
}

// plainTemplate parses a template that isn't part of an identity, such as a title or a trace ID.
func (p *parser) plainTemplate(n *yaml.Node, at string, where side) Template {
	s, ok := p.text(n, at)
	if !ok {
		return Template{}
	}
	t, err := parseTemplate(s, where)
	if err != nil {
		p.problem(n, at, "%v", err)
		return Template{}
	}
	p.checkHeaders(n, at, t)
	return t
}
