package doctor

import (
	"context"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// checkLocalSidecar reports the servers that the running local sidecar can't use. The other checks
// can miss such problems, because they open new connections, which may reach different servers than
// the sidecar's existing connections.
func checkLocalSidecar(ctx context.Context, o Options) []Finding {
	if o.Status == nil {
		return nil
	}
	status, err := o.Status(ctx)
	if err != nil {
		return nil // doctor doesn't require a running sidecar
	}
	var out []Finding
	for _, c := range status.Checks {
		const restart = "a sidecar reads its passwords only at its start: restart it with a login that the server accepts"
		byRegistry, byStore := c.State == string(leaseclient.CodeInvalidCredential), strings.HasSuffix(c.State, leaseclient.ErrUser.Error())
		switch refused := c.State == control.LoginRefused || byRegistry || byStore; {
		case c.State == control.LockedOut && !c.OK:
			out = append(out, newFinding("running sidecar: "+c.Name, Failed, "not ready: "+c.State,
				"stop the process that sends a wrong password; the lockout ends by itself, by default after five minutes"))
		case refused && c.OK:
			out = append(out, newFinding("running sidecar: "+c.Name, Warning, c.State, restart))
		case refused:
			out = append(out, newFinding("running sidecar: "+c.Name, Failed, "not ready: "+c.State, restart))
		case !c.OK && slices.Contains([]string{"lease_store", "registry", "couchdb", "rabbitmq"}, c.Name):
			out = append(out, newFinding("running sidecar: "+c.Name, Warning, "not ready: "+c.State,
				"if the server passes the checks above, it has just started, or the sidecar has other settings or a replaced server; see the sidecar's log"))
		}
	}
	return out
}
