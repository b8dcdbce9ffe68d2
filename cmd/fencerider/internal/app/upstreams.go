package app

import (
	"context"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/certs"
	"github.com/starintel/fencerider/proxy/why"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// Upstreams holds the clients for CouchDB and RabbitMQ, and their replayers. A replayer finishes
// writes that the lease store accepted but the original writer didn't complete.
type Upstreams struct {
	Replayers map[leaseclient.Kind]fence.Replayer
	// Documents is the replayer for CouchDB, and messages is the replayer for RabbitMQ. Each is nil
	// if its server isn't configured.
	Documents *docwrite.Replayer
	messages  *settle.Replayer

	store  *Store
	couch  client.Couch
	amqp   broker
	rabbit *upstream.Broker
}

// newUpstreams builds a client and a replayer for each configured server (CouchDB and RabbitMQ).
func (p *Parts) newUpstreams() (*Upstreams, error) {
	store, err := p.Store()
	if err != nil {
		return nil, err
	}
	u := &Upstreams{Replayers: map[leaseclient.Kind]fence.Replayer{}, store: store}
	saveCause := func(ctx context.Context, e leaseclient.Entry, cause string) {
		if err := why.SaveQuarantineCause(ctx, store, e, cause); err != nil {
			p.Log.Warn("failed to store the reason why a write was quarantined",
				zap.String("commit_id", e.ID), zap.String("cause", cause), zap.Error(err))
		}
	}
	if u.amqp, err = p.broker(); err != nil {
		return nil, err
	}
	if p.couchURL() != nil {
		if u.couch, err = p.CouchDB(); err != nil {
			return nil, err
		}
		u.Documents = couch.NewReplayer(couch.ReplayerOptions{
			Upstream: u.couch, Memos: store, Pending: docwrite.NewPending(), Logger: p.Log,
			StampPath: func() policy.StampPath { return p.Policy().StampPath() },
		})
		u.Documents.OnQuarantine = saveCause
		u.Replayers[leaseclient.KindDocument] = u.Documents
	}
	if u.amqp.url != nil {
		if u.rabbit, err = upstream.New(u.amqp.url, p.AMQPHosts, u.amqp.tls); err != nil {
			return nil, err
		}
		u.messages, err = settle.New(settle.Options{
			Upstream: u.amqp.url, Hosts: p.AMQPHosts, TLS: u.amqp.tls, Logger: p.Log, OnQuarantine: saveCause,
		})
		u.Replayers[leaseclient.KindPublish] = u.messages
	}
	return u, err
}

// Gate returns a new gate that uses the lease store and the CouchDB and RabbitMQ replayers. The
// caller is responsible for running it.
func (p *Parts) Gate(events fence.Events) (*fence.Coordinator, error) {
	up, err := p.Upstreams()
	if err != nil {
		return nil, err
	}
	return fence.New(fence.Options{
		Log: up.store, Replayers: up.Replayers, Bound: p.ArrivalBound, SweepInterval: p.SweepInterval, Events: events,
	})
}

// Restamper returns the component behind `fencerider relock`. It rewrites each document's stamp to
// refer to the lock that the current policy assigns, and sends those writes through gate.
func (p *Parts) Restamper(gate fence.Gate) (*couch.Restamper, error) {
	up, err := p.Upstreams()
	if err != nil {
		return nil, err
	}
	if up.Documents == nil {
		return nil, errNoCouchDB
	}
	return couch.NewRestamper(couch.RestamperOptions{
		Upstream: up.couch, Gate: gate, StampPath: p.Policy().StampPath(), MaxPayload: p.EffectMax, Timeout: p.WriteTimeout, Logger: p.Log,
	}), nil
}

// checks returns a readiness check for each configured server.
func (p *Parts) checks(u *Upstreams) []proxy.Check {
	servers := p.Servers()
	out := []proxy.Check{{Name: "lease_store", Probe: u.store.Ready, Explain: explainerOf(servers.Store)}}
	out[0].Remedy = func(err error) string { return servers.Store.Recognize(err).Remedy }
	if u.store.Registry != nil {
		out = append(out, proxy.Check{Name: "registry", Probe: u.store.registryReady, Explain: explainerOf(servers.Registry)})
	}
	if u.couch.URL != nil {
		check := proxy.Check{Name: "couchdb", Probe: u.couch.Ping, Explain: explainerOf(servers.CouchDB)}
		if u.couch.URL.User != nil {
			check.Login = &proxy.Login{Try: u.couch.TryLogin, Required: p.CouchLogin == "sidecar" || p.Mode != "observe"}
		}
		out = append(out, check)
	}
	if b := u.amqp; b.url != nil {
		rabbit := &brokerCheck{
			dial: brokerDialCheck(b.url, p.watchExpiry(certs.RabbitMQ, b.url, b.tls), p.AMQPHosts...), greet: u.rabbit.CheckHandshake,
			login: u.messages.TryLogin,
		}
		check := proxy.Check{Name: "rabbitmq", Probe: rabbit.probe, Handshake: rabbit.handshake, Explain: explainerOf(servers.AMQP)}
		if b.url.User != nil {
			check.Login = &proxy.Login{Try: rabbit.tryLogin, Required: p.AMQPLogin == "sidecar"}
		}
		out = append(out, check)
	}
	return out
}
