package app

import (
	"context"
	"strings"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/config"
)

// Servers describes the configured servers, for use in diagnosing connection problems. A server
// that isn't configured has a nil URL.
func (p *Parts) Servers() doctor.Servers {
	server := func(protocol *diagnose.Protocol, name string, u config.URL, hosts []string, password config.Secret) diagnose.Server {
		prefix := config.Prefix + name + "_"
		s := diagnose.Server{Protocol: protocol, URL: u.Get(), Hosts: hosts, Setting: prefix + "URL", Prefix: prefix}
		if password.Reveal() != "" {
			s.PasswordHint = diagnose.PasswordHint(password.Reveal())
		}
		return s
	}
	s := doctor.Servers{
		Store:    server(diagnose.Valkey, "VALKEY", p.ValkeyURL, nil, p.ValkeyPassword),
		Registry: server(diagnose.HTTP, "REGISTRY", p.RegistryURL, nil, p.RegistryPassword),
		CouchDB:  server(diagnose.HTTP, "COUCHDB", p.CouchDBURL, p.CouchDBHosts, p.CouchDBPassword),
		AMQP:     server(diagnose.AMQP, "AMQP", p.AMQPURL, p.AMQPHosts, p.AMQPPassword),
	}
	if p.UnderDev {
		s.CouchDB.Setting = strings.TrimPrefix(s.CouchDB.Setting, config.Prefix)
		s.AMQP.Setting = strings.TrimPrefix(s.AMQP.Setting, config.Prefix)
	}
	if s.Registry.URL == nil {
		s.Registry = s.CouchDB
		s.Registry.Setting += " (" + config.Prefix + "REGISTRY_URL is not set)"
	}
	return s
}

// explainerOf returns a function for the Explain field of [proxy.Check] that diagnoses errors from
// the server s.
func explainerOf(s diagnose.Server) func(context.Context, error) (cause, remedy string) {
	return func(ctx context.Context, err error) (string, string) {
		p := s.Explain(ctx, err)
		return p.Cause, p.Remedy
	}
}

// checkFormat logs a warning if the namespace in Valkey uses an outdated storage format. It returns
// an error if the format can't be read.
func (s *sidecar) checkFormat(ctx context.Context) error {
	if s.UnderDev {
		return nil // dev has no registry, and the storage format matters only in production.
	}
	const dryRun = true
	oldShards, err := s.up.store.Upgrade(ctx, dryRun)
	if oldShards > 0 {
		s.Log.Warn(doctor.OldFormat, zap.String("do", doctor.OldFormatRemedy))
	}
	return err
}
