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
		const restart = "restart the sidecar with credentials that the server accepts; it reads passwords only at startup"
		byRegistry, byStore := c.State == string(leaseclient.CodeInvalidCredential), strings.HasSuffix(c.State, leaseclient.ErrUser.Error())
		switch refused := c.State == control.LoginRefused || byRegistry || byStore; {
		case c.State == control.LockedOut && !c.OK:
			out = append(out, newFinding("running sidecar: "+c.Name, Failed, "not ready: "+c.State,
				"stop the process that is sending a wrong password; the lockout expires after five minutes by default"))
		case refused && c.OK:
			out = append(out, newFinding("running sidecar: "+c.Name, Warning, c.State, restart))
		case refused:
			out = append(out, newFinding("running sidecar: "+c.Name, Failed, "not ready: "+c.State, restart))
		case !c.OK && slices.Contains([]string{"lease_store", "registry", "couchdb", "rabbitmq"}, c.Name):
			out = append(out, newFinding("running sidecar: "+c.Name, Warning, "not ready: "+c.State,
				"see the sidecar's log; if the server passed the checks above, it may have just started or been replaced, "+
					"or the sidecar may use different settings than doctor"))
		}
	}
	return out
}
