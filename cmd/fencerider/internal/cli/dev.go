package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
)

// devCommand builds `fencerider dev`, which works like `fencerider exec` but supplies default
// settings and a private lease store.
func devCommand(environ []string) *cobra.Command {
	var w supervisor
	cmd := &cobra.Command{
		Use: "dev [flags] -- COMMAND [ARGUMENT...]", Short: "Try a worker behind a sidecar with no setup; not for production",
		Long: "Runs a worker behind a sidecar, like `fencerider exec`, and prints a line for each lease, write and\n" +
			"refusal. Use it for development only.\n\n" +
			"The command reads the worker's COUCHDB_URL and AMQP_URL (or CELERY_BROKER_URL), at least one of\n" +
			"which must be set, and points them at the sidecar. With --policy, the sidecar acquires a lease on\n" +
			"each job's key. Without --policy or --observe, the sidecar holds a single lease for the whole\n" +
			"worker. That lease's key is \"default\" unless you set --target.\n\n" +
			"Leases are stored in a private valkey-server, or in an embedded store if valkey-server isn't\n" +
			"installed. Set FENCERIDER_VALKEY_URL to use another server. The sidecar's other settings also work\n" +
			"with this command.\n\n" +
			"While `fencerider dev` is running, commands such as `fencerider status` and `fencerider why` find\n" +
			"its sidecar automatically.\n\n" +
			"See docs/local-development.md.",
		Example: "  fencerider dev --policy policy.yaml -- ./worker\n  fencerider dev --observe -- ./worker\n  fencerider dev -- ./worker",
		Args:    requireCommandAfterDash,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := w.check(cmd, args); err != nil {
				return err
			}
			return runDev(cmd, args, &w, slices.Concat(environ, w.settings()))
		},
	}
	w.register(cmd.Flags())
	cmd.AddCommand(devRevokeCommand(environ), devEmbeddedCommand())
	return cmd
}

// runDev prepares the settings and the lease store, and runs the worker.
func runDev(cmd *cobra.Command, args []string, w *supervisor, environ []string) error {
	ctx, home := cmd.Context(), devHome(environ)
	w.console = dev.NewConsole(cmd.ErrOrStderr(), time.Now)
	servers, err := chooseServers(ctx, w.console, environ, args)
	if err != nil {
		return err
	}
	dir, release, err := home.Claim()
	if err != nil {
		return usage.Wrap(err)
	}
	defer release()
	c, err := app.LoadRunnable(slices.Concat(devDefaults(home, dir, environ), environ, servers.settings()))
	if err != nil {
		return err
	}
	parts := app.New(c)
	if err := parts.ReadPolicy(); err != nil {
		return err
	}
	if servers.amqp == nil && parts.Policy().FencesAcks() {
		w.console.Print("warn", "the policy has rules for queues, but AMQP_URL is not set, so no job will run under a lease")
	}
	replied := w.console.AnnounceWait("a reply from RabbitMQ; check that AMQP_URL uses the AMQP port, usually 5672")
	err = servers.reachBroker(ctx, c, "AMQP_URL")
	replied()
	if err != nil {
		return err
	}
	w.console.OnlyTraffic = c.Mode == "observe" && c.PolicyFile == "" && c.LeaseTargetID == ""
	markUninterruptible()
	releaseStore, err := useDevStore(ctx, home, dir, c, w.console)
	if err != nil {
		return err
	}
	defer releaseStore()
	if config.Lookup(environ, config.Prefix+"ADMIN_LISTEN") == "" {
		c.AdminListen = dev.StatusAddress(dir)
	}
	if err := saveDevSettings(dir, c); err != nil {
		return err
	}
	w.environ = func(bound *config.Config, command []string) []string {
		printDevBanner(w.console, bound)
		return servers.workerEnv(environ, command, bound)
	}
	return w.run(cmd, c, args)
}

// chooseServers determines the worker's CouchDB and RabbitMQ servers. If the worker runs `celery`
// with a broker that the sidecar can't use, that is only a warning, provided that another server is
// configured.
func chooseServers(ctx context.Context, console *dev.Console, environ, args []string) (*devServers, error) {
	replied := console.AnnounceWait("a reply from Celery's broker; check that the broker URL uses the AMQP port, usually 5672")
	broker, unusable := reachCeleryBroker(ctx, environ, args)
	replied()
	replied = console.AnnounceWait("a reply from CouchDB; check the host and port in COUCHDB_URL")
	servers, err := findServers(ctx, environ, broker)
	replied()
	if errors.Is(err, errNoServers) {
		return nil, cmp.Or(unusable, err)
	}
	if unusable != nil && err == nil {
		cause, _, _ := strings.Cut(unusable.Error(), "\n")
		console.Print("warn", "the sidecar cannot use Celery's broker, so tasks may run without leases: "+cause)
	}
	return servers, err
}

// devDefaults returns the settings that dev uses unless the environment sets them.
func devDefaults(home dev.Home, dir string, environ []string) []string {
	set := func(name string) string { return config.Lookup(environ, config.Prefix+name) }
	out := []string{
		"COUCH_LISTEN=127.0.0.1:0", "AMQP_LISTEN=127.0.0.1:0", "ADMIN_LISTEN=127.0.0.1:0", "NAMESPACE=fencerider-dev",
		"LOG_LEVEL=warn", "LEND_PAUSE=3s", "ALLOW_VOLATILE_STORE=true", "SOCKET_DIR=" + dir,
	}
	if set("VALKEY_URL") == "" {
		// A lease store accepts no writes for one arrival bound after it starts, so use a short
		// bound.
		out = append(out, "VALKEY_URL="+home.StoreURL(), "ARRIVAL_BOUND=2s")
	}
	if set("REGISTRY_URL") == "" {
		// Run without a registry, which would require a CouchDB user that may create databases.
		out = append(out, "REGISTRY=trust-store")
	}
	if set("POLICY_FILE") == "" && !strings.EqualFold(set("MODE"), "observe") {
		out = append(out, "LEASE_TARGET_ID="+leaseclient.DefaultComponent)
	}
	for i := range out {
		out[i] = config.Prefix + out[i]
	}
	return out
}

// printDevBanner prints the addresses that `fencerider dev` uses, and suggests the next command to
// try.
func printDevBanner(console *dev.Console, c *config.Config) {
	say := func(text string) { console.Print("dev", text) }
	say("not for production; use `fencerider exec` for that. Leases are stored in " + c.ValkeyURL.String())
	if u := c.CouchDBURL.Get(); u != nil {
		say("the worker's COUCHDB_URL is proxied through " + c.CouchListen + " to " + u.Host)
	}
	if u := c.AMQPURL.Get(); u != nil {
		say("the worker's AMQP_URL is proxied through " + c.AMQPListen + " to " + u.Host)
	}
	if c.AdminListen != "off" {
		say("status page: http://" + c.AdminListen + "/")
	}
	switch {
	case c.Mode == "observe" && c.PolicyFile != "":
		say("let the worker process some jobs; if no refusals are reported, run it again without --observe")
	case c.Mode == "observe":
		say("let the worker process some jobs, stop it with Ctrl-C, and run: fencerider policy suggest --key NAME > policy.yaml")
		say("NAME is a field of your jobs, such as order_id; jobs with the same value will run one at a time")
	default:
		say("to see how the worker handles losing its lease, run this in another terminal: fencerider dev revoke")
	}
}

// unavailableError returns a "cannot <doing>" error with the exit code for an unreachable server.
func unavailableError(doing, why string) error {
	return userError(doing, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: doing, Detail: why})
}
