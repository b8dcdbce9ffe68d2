package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// devStoreTimeout is how long `fencerider dev` waits for the lease store, which may still be
// loading its data.
const devStoreTimeout = 10 * time.Second

// useDevStore prepares the lease store for the `fencerider dev` process whose directory is dir. It
// starts the private store, unless the settings point to a different one.
func useDevStore(ctx context.Context, home dev.Home, dir string, c *config.Config, console *dev.Console) (release func(), err error) {
	if c.ValkeyURL.String() != home.StoreURL() {
		return func() {}, openNamespace(ctx, c, 0)
	}
	stop, err := home.UseStore(ctx)
	if err != nil {
		return nil, err
	}
	release = func() {
		if err := stop(); err != nil {
			console.Print("warn", "cannot stop the private lease store: "+err.Error())
		}
	}
	if home.Embedded() {
		console.Print("dev", "valkey-server was not found, so leases are stored in an embedded in-memory store")
	}
	console.Tokens = dev.NewTokenRecorder(dir)
	if err := openNamespace(ctx, c, home.TokenFloor()); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// openNamespace creates the namespace if necessary, and makes sure that new fencing tokens are
// greater than floor.
func openNamespace(ctx context.Context, c *config.Config, floor uint64) error {
	p := app.New(c)
	defer p.Close()
	store, err := p.Store()
	if err != nil {
		return err
	}
	if err := ensureNamespace(ctx, p, store); err != nil || floor == 0 {
		return err
	}
	switch err := store.RaiseFloor(ctx, floor); {
	case ctx.Err() != nil:
		return errInterrupted
	case err != nil:
		return userError("raise the fencing tokens above those that `fencerider dev` used earlier", err)
	}
	return nil
}

// ensureNamespace creates the namespace if the lease store isn't ready yet. It retries temporary
// errors for up to devStoreTimeout.
func ensureNamespace(ctx context.Context, p *app.Parts, store *app.Store) error {
	for limit := time.Now().Add(devStoreTimeout); store.Ready(ctx) != nil; retry.Sleep(ctx, 100*time.Millisecond) {
		_, err := store.Init(ctx, valkeystore.InitOptions{})
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return errInterrupted
		case !leaseclient.CodeOf(err).Info().Retryable || errors.Is(err, leaseclient.ErrUser) || time.Now().After(limit):
			return withAdvice(ctx, p.Servers().Store, userError("create the namespace at "+p.ValkeyURL.String(), err))
		}
	}
	return nil
}

// devEmbeddedCommand builds the hidden command that runs the embedded lease store. Only `fencerider
// dev` starts it, as a separate process.
func devEmbeddedCommand() *cobra.Command {
	return &cobra.Command{
		Use: dev.EmbeddedCommand + " FOLDER", Short: "Run the embedded lease store for `fencerider dev`",
		Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return dev.Home(args[0]).ServeEmbedded(cmd.Context()) },
	}
}
