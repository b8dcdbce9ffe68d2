package app

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/proxy/why"
)

// Explainer returns the same [why.Explainer] that a sidecar with these settings would use, so that
// a command can diagnose keys and documents on its own.
func (p *Parts) Explainer() (*why.Explainer, error) {
	unreadable := p.ReadPolicy()
	h, err := leaseOwnerOf(p.Config, p.Policy(), "")
	if err := errors.Join(unreadable, err); err != nil {
		return nil, err
	}
	up, err := p.Upstreams()
	if err != nil {
		return nil, err
	}
	return p.explainer(up, h), nil
}

// explainer builds the [why.Explainer], which answers diagnostic queries about keys, documents and
// sidecars.
func (p *Parts) explainer(up *Upstreams, h leaseOwner) *why.Explainer {
	e := &why.Explainer{
		Store: up.store, Policy: p.Policy, Identity: h.identity, Principal: h.owner.PrincipalID, Covers: p.localPrincipal(h).Covers,
		UnderDev: p.UnderDev, Journal: journalstore.New(up.store),
	}
	if b := up.amqp; b.url != nil {
		o := doctor.Options{AMQP: b.url, AMQPTLS: b.tls, AMQPHosts: p.AMQPHosts}
		e.Broker = &why.Broker{
			VHost: cmp.Or(strings.TrimPrefix(b.url.Path, "/"), "/"),
			CountReady: func(ctx context.Context, vhost string, queues []string) []why.ReadyCount {
				return doctor.CountReady(ctx, o, vhost, queues)
			},
			DeadQueue: rabbitmq.DeadQueue,
		}
	}
	if d := up.Documents; d != nil {
		e.ReadDocument = func(ctx context.Context, database, id string) (*docwrite.Document, error) {
			if database == p.RegistryDatabase || database == p.AuditDatabase {
				return nil, docwrite.ErrNoDatabase
			}
			return d.Client.FetchWinner(ctx, database, id, d.StampPath(), d.Login)
		}
	}
	return e
}
