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

// reloadable is a file that a running sidecar can reload. load reads and checks the file.
type reloadable struct {
	name string
	load func(control.ReloadOptions) (activate, error)
}

// activate puts a file's new content into use. It reports whether that content differs from what
// was active before, and which consequences the operator should know about.
type activate func() (changed bool, warnings []string)

// reload rereads the policy and certificate files, and returns a result for each. If a file fails
// to load, its previous version stays active and its result contains the error. The API keys file
// needs no reload, because it is read on every use.
func (p *Parts) reload(o control.ReloadOptions) control.Reload {
	p.reloading.Lock()
	defer p.reloading.Unlock()
	out := []control.Reloaded{}
	for _, f := range p.files {
		use, err := f.load(o)
		result := control.Reloaded{Name: f.name, OK: err == nil}
		if result.OK {
			changed, warnings := use()
			result.Changed, result.Warnings = &changed, warnings
			p.Log.Info("file reloaded", zap.String("what", f.name), zap.Boolp("changed", result.Changed))
			for _, warning := range result.Warnings {
				p.Log.Warn(warning)
			}
		} else {
			result.Reason = err.Error()
			p.Log.Error("failed to reload a file; the previous version remains active", zap.String("what", f.name), zap.Error(err))
		}
		out = append(out, result)
	}
	all := control.Reload{Reloaded: out}
	p.metrics.Reloaded(all.Failed())
	return all
}

// reloadOnHangup calls reload on every SIGHUP until ctx is done, and notifies systemd before and
// after each reload.
func reloadOnHangup(ctx context.Context, reload func(control.ReloadOptions) control.Reload) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	for {
		select {
		case <-hangups:
			notify("RELOADING=1\nMONOTONIC_USEC=" + monotonic())
			reload(control.ReloadOptions{})
			notify(daemon.SdNotifyReady)
		case <-ctx.Done():
			return
		}
	}
}
