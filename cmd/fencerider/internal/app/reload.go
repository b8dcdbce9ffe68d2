package app

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/control"
)

// reloadable is a file that can be reloaded. load reads the file, and returns a function that activates the new content.
// That function reports whether the content differs from the one in force.
type reloadable struct {
	name string
	load func() (use func() (changed bool), err error)
}

// reload reloads all files. A file that cannot be read keeps its content, and its error is
// returned with the others. The file of API keys is read at each use and needs no reload.
func (p *Parts) reload() control.Reload {
	p.reloading.Lock()
	defer p.reloading.Unlock()
	out := []control.Reloaded{}
	for _, f := range p.files {
		use, err := f.load()
		result := control.Reloaded{Name: f.name, OK: err == nil}
		if result.OK {
			earlier := p.Policy()
			result.Changed = new(use())
			p.Log.Info("read anew", zap.String("what", f.name), zap.Boolp("changed", result.Changed))
			result.Warnings = p.Policy().ChangedLocks(earlier)
			for _, warning := range result.Warnings {
				p.Log.Warn(warning)
			}
		} else {
			result.Reason = err.Error()
			p.Log.Error("cannot be reloaded; the previous version stays in force", zap.String("what", f.name), zap.Error(err))
		}
		out = append(out, result)
	}
	all := control.Reload{Reloaded: out}
	p.metrics.Reloaded(all.Failed())
	return all
}

// reloadOnHangup reloads at each SIGHUP, until ctx ends.
func reloadOnHangup(ctx context.Context, reload func() control.Reload) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	for {
		select {
		case <-hangups:
			notify("RELOADING=1\nMONOTONIC_USEC=" + monotonic())
			reload()
			notify(daemon.SdNotifyReady)
		case <-ctx.Done():
			return
		}
	}
}
