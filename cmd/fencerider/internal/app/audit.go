package app

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/audit"
)

// newAudit opens the audit log with the configured sinks: a file, a CouchDB database, or both.
func (p *Parts) newAudit() (*audit.Log, error) {
	o := audit.Options{Logger: p.auditLog, LogQueue: p.auditQueue, OnFailed: p.metrics.AuditFailed}
	if p.AuditFile != "" {
		f, err := audit.OpenFile(audit.FileOptions{Path: p.AuditFile, MaxBytes: p.AuditFileMaxBytes, Keep: p.AuditFileKeep})
		if err != nil {
			return nil, usage.Errorf("%sAUDIT_FILE: %w", config.Prefix, err)
		}
		o.Sinks = append(o.Sinks, f)
	}
	if p.AuditDatabase != "" {
		server, err := p.couchAt(p.couchURL(), auditConnections)
		if err != nil {
			return nil, err
		}
		o.Sinks = append(o.Sinks, audit.OpenCouch(server, p.AuditDatabase))
	}
	events := audit.New(o)
	p.onClose(func() { _ = events.Close() })
	return events, nil
}

// LogAuditIfNoSink sends a command's audit events to log if neither an audit file nor an audit
// database is configured. Call it before [Parts.Audit].
func (p *Parts) LogAuditIfNoSink(log *zap.Logger) {
	if p.AuditFile == "" && p.AuditDatabase == "" {
		p.auditLog = log
	}
}
