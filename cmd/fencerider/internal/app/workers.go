package app

import (
	"fmt"
	"io"
	"os"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/workers"
)

// readWorkers reads the workers file, or returns nil if none is configured. The file controls which
// worker may use which lease, so readWorkers fails if other users can write to it.
func readWorkers(c *config.Config, log *zap.Logger) (*workers.Workers, error) {
	if c.WorkersFile == "" {
		return nil, nil
	}
	at := config.Prefix + "WORKERS_FILE"
	f, err := os.Open(c.WorkersFile)
	if err != nil {
		return nil, usage.Errorf("%s: %w", at, err)
	}
	defer func() { _ = f.Close() }()
	fi, err := f.Stat()
	if err == nil && fi.Mode().Perm()&0o022 != 0 {
		err = fmt.Errorf("file mode is %04o, which lets other users write to the file; run `chmod go-w` on it", fi.Mode().Perm())
	}
	var b []byte
	if err == nil {
		b, err = io.ReadAll(io.LimitReader(f, workers.MaxBytes+1))
	}
	var w *workers.Workers
	if err == nil {
		w, err = workers.Parse(b)
	}
	if err != nil {
		return nil, usage.Errorf("%s: %w", at, err)
	}
	for _, where := range w.IneffectivePatterns() {
		log.Error(at + ": " + where)
	}
	if name, need := w.NeedTokens(); need {
		for _, l := range [...]struct {
			name, login string
			on          bool
		}{{"COUCH_LOGIN", c.CouchLogin, c.CouchDBURL.Get() != nil}, {"AMQP_LOGIN", c.AMQPLogin, c.AMQPURL.Get() != nil}} {
			if l.on && l.login != "sidecar" {
				return nil, usage.Errorf("%s: worker %s has a token, but tokens work only if the sidecar logs in for workers; "+
					"set %s%s=sidecar",
					at, name, config.Prefix, l.name)
			}
		}
	}
	return w, nil
}
