package rabbit

import (
	"context"
	"slices"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// naming is an entry of the commit log that names the presence queue of a connection for repeatable
// messages. The effect of a repeatable message must be the same each time that its worker sends it,
// so the effect cannot contain the name itself. The entry stands before the messages that were
// accepted together with it. It stays in the log until the last of them has left the log.
type naming struct {
	a *fence.Accepted
	// open counts the messages whose commits were neither ended nor abandoned yet. abandoned is set
	// when one of them was handed over to settlement.
	open      int
	abandoned bool
}

// encodeNaming writes the effect of a naming: an acknowledgement of zero messages. Behind it stand
// commit id and right of each repeatable message whose right is not proved.
func (c *conn) encodeNaming(queue string, commits []leaseclient.Commit, repeatable []bool) []byte {
	unproved := make(map[string]string)
	for i, cm := range commits {
		if c.user == "" || !repeatable[i] {
			continue
		}
		if _, m, err := settle.DecodeEffect(cm.Effect); err == nil {
			if right := c.unproved(m.Exchange); right != "" {
				unproved[cm.ID] = right
			}
		}
	}
	return settle.EncodeNaming(c.vhost, queue, unproved)
}

// accept asks the gate to accept commits of one lease. repeatable has a place for each commit, and
// is true for those of repeatable messages.
func (c *conn) accept(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit, repeatable []bool) ([]*fence.Accepted, error) {
	gate := c.s.opts.Gate
	c.mu.Lock()
	queue := c.present()
	c.mu.Unlock()
	if queue == "" && c.user == "" || !slices.Contains(repeatable, true) {
		return gate.Begin(ctx, ref, commits)
	}
	first := []leaseclient.Commit{{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Target: "connection " + queue, Effect: c.encodeNaming(queue, commits, repeatable), Once: true}}
	var named *fence.Accepted
	if len(commits) < session.MaxTxMessages {
		commits = slices.Concat(first, commits)
	} else {
		as, err := gate.Begin(ctx, ref, first)
		if err != nil {
			return nil, err
		}
		named = as[0]
	}
	as, err := gate.Begin(ctx, ref, commits)
	switch {
	case err != nil && named != nil:
		gate.End(named, leaseclient.OutcomeCancelled)
		return nil, err
	case err != nil:
		return nil, err
	case named == nil:
		named, as = as[0], as[1:]
	}
	n := &naming{a: named}
	c.namingsMu.Lock()
	defer c.namingsMu.Unlock()
	for i, a := range as {
		if _, prior := a.Prior(); repeatable[i] && !prior {
			n.open++
			c.namings[a] = n
		}
	}
	if n.open == 0 {
		gate.End(named, leaseclient.OutcomeCancelled)
	}
	return as, nil
}

// end ends a commit with its outcome, which takes it out of the log. When the commit was the last
// one of a naming, the naming ends, too.
func (c *conn) end(a *fence.Accepted, outcome leaseclient.Outcome) {
	c.s.opts.Gate.End(a, outcome)
	switch n := c.unnamed(a, false); {
	case n == nil:
	case n.abandoned:
		c.s.opts.Gate.Abandon(c.named(n))
	default:
		c.s.opts.Gate.End(n.a, leaseclient.OutcomeCancelled)
	}
}

// abandon hands commits over to settlement, in their order. Namings that nobody needs any more come
// last.
func (c *conn) abandon(as []*fence.Accepted) {
	for _, a := range as {
		if n := c.unnamed(a, true); n != nil {
			as = append(as, c.named(n))
		}
	}
	c.s.opts.Gate.Abandon(as...)
}

// named prepares the entry of a naming for settlement, and returns it. Settlement gets the entry
// after the messages that it is for. So when this process dies in between, other sidecars still
// find the entry in front of the messages. This process does not need it: the effector knows for
// each message which presence queue it must wait for.
func (c *conn) named(n *naming) *fence.Accepted {
	c.s.opts.Effector.Hand(n.a.Commit.ID, settle.Notes{})
	return n.a
}

// unnamed takes a commit off its naming. It returns the naming when that was its last commit, and
// nil otherwise.
func (c *conn) unnamed(a *fence.Accepted, abandoned bool) *naming {
	c.namingsMu.Lock()
	defer c.namingsMu.Unlock()
	n := c.namings[a]
	if n == nil {
		return nil
	}
	delete(c.namings, a)
	n.abandoned = n.abandoned || abandoned
	if n.open--; n.open > 0 {
		return nil
	}
	return n
}
