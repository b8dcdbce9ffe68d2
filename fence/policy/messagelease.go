package policy

import (
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// MessageLease is a lease that has come with a message: StarIntel can hold a target for the actor that
// it sends the target to. The zero value says that the message names none.
type MessageLease = leaseclient.StarIntelLease

// messageLeaseTemplate reads a [MessageLease] from a message.
type messageLeaseTemplate struct{ leaseID, token Template }

// read returns the lease that a message names, or the zero value if a part is missing or malformed. The rule then applies
// as without adopt.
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

// messageLease parses the key adopt, which has the sources of a message's lease.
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
			p.problem(n, at, "%s is missing", name)
			continue
		}
		*into = p.plainTemplate(v, at+"."+name, where)
	}
	return &t
}

// plainTemplate parses a template that is no component of an identity.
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
