package policy

import (
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// Came is a lease that has come with a message: StarIntel can hold a target for the actor that
// it sends the target to. The zero value says that the message names none.
type Came = leaseclient.StarIntelLease

// cameTemplate reads it from the message.
type cameTemplate struct{ leaseID, token Template }

// read returns the lease that a message names. What is missing or malformed names none: the
// sidecar acquires a lease of its own then, as for any other message.
func (t *cameTemplate) read(get lookup) Came {
	if t == nil {
		return Came{}
	}
	id, _, err := t.leaseID.render(get)
	if err != nil || leaseclient.ValidateIdentifier("lease_id", id) != nil {
		return Came{}
	}
	text, _, err := t.token.render(get)
	if err != nil {
		return Came{}
	}
	token, err := strconv.ParseUint(text, 10, 64)
	if err != nil || token == 0 || token > leaseclient.MaxToken {
		return Came{}
	}
	return Came{LeaseID: id, Token: token}
}

// came reads where messages name the lease that they come with.
func (p *parser) came(n *yaml.Node, at string, onDelivery bool) *cameTemplate {
	if n == nil {
		return nil
	}
	if !onDelivery {
		p.problem(n, at, "goes with acquire: %s", acquireOnDelivery)
	}
	m := p.object(n, at, "lease_id", "fencing_token")
	if m == nil {
		return nil
	}
	var t cameTemplate
	for name, into := range map[string]*Template{"lease_id": &t.leaseID, "fencing_token": &t.token} {
		v := m[name]
		if v == nil {
			p.problem(n, at, "%s is missing", name)
			continue
		}
		s, ok := p.text(v, at+"."+name)
		if !ok {
			continue
		}
		parsed, err := parseTemplate(s, deliverySide)
		if err != nil {
			p.problem(v, at+"."+name, "%v", err)
			continue
		}
		*into = parsed
	}
	return &t
}
