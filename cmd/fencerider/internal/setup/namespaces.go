package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/display"
)

// namespacesFile names the file that lists the deployment's namespaces, one per line. A namespace
// that already existed when setup first saw it gets a second line that starts with joinedPrefix.
const namespacesFile, joinedPrefix = "namespaces", "joined "

func (r *runner) createNamespaces(ctx context.Context) error {
	if err := r.createNamespace(ctx, r.settings.Namespace); err != nil || r.secondNamespace == "" {
		return err
	}
	return r.createNamespace(ctx, r.secondNamespace)
}

// createNamespace creates a namespace unless it exists or has existed before. Recreating a
// namespace after Valkey has lost its data would reissue old fencing tokens. Earlier namespaces are
// looked up in namespacesFile and, if the deployment has one, in the registry.
func (r *runner) createNamespace(ctx context.Context, name string) error {
	variable := []string{config.Prefix + "NAMESPACE=" + name}
	text, _ := readFile(r.path(namespacesFile)) // the file doesn't exist on the first run
	listed := strings.Split(config.NormalizeText(text), "\n")
	isListed := slices.Contains(listed, name)
	lines := []string{name}
	exists, err := r.hasNamespace(ctx, name)
	isRegistered := false
	if err == nil && !exists && !isListed && r.couchdb.isGiven() {
		isRegistered, err = r.couch.RegistryHasNamespace(ctx, r.settings.RegistryDatabase, name)
	}
	switch {
	case err != nil:
		return err
	case exists:
		r.log.Printf("namespace %s: unchanged", name)
		lines = append(lines, joinedPrefix+name)
		if name == r.settings.Namespace && (!isListed || slices.Contains(listed, joinedPrefix+name)) {
			r.warnIfNamespaceShared(ctx, name)
		}
	case isListed:
		return fmt.Errorf("namespace %s existed before but is missing from Valkey. Setup does not recreate it, "+
			"because that would reuse fencing tokens. If Valkey has lost its data, run: "+
			"%s fencerider recover --env-file %s --reason lost", name, variable[0], display.ShellQuoted(r.envFile))
	case isRegistered:
		return fmt.Errorf("namespace %s is recorded in the registry but is missing from this Valkey. "+
			"If another deployment uses it, choose "+
			"a different name with --set FENCERIDER_NAMESPACE=fencerider-NAME. If this Valkey has lost its data, see docs/backup-and-recovery.md",
			name)
	default:
		create := func() error {
			_, err := r.runSubcommand(ctx, variable, "init", "--epoch", cmp.Or(r.epoch, "1"))
			return err
		}
		if err := r.log.Apply(create, "namespace %s was created", name); err != nil {
			return fmt.Errorf("%w\nthe namespace %s was not created", err, name)
		}
	}
	if isListed {
		return nil
	}
	file := r.path(namespacesFile)
	return r.log.Apply(func() error { return appendLines(file, lines...) }, "%s: added %s", file, name)
}

// warnIfNamespaceShared warns if the users of other deployments can write to databases or exchanges
// that this deployment's user can't. That is a problem if the deployments share a namespace. Any
// sidecar in a namespace may have to finish a dead sidecar's writes, and a write that the server
// refuses is quarantined until an operator handles it. This is only a warning, because no server
// records which users share a namespace.
func (r *runner) warnIfNamespaceShared(ctx context.Context, name string) {
	var lacks []string
	if r.couchdb.isGiven() {
		closed, err := r.couch.UnwritableDatabases(ctx, r.couch.wanted, r.couch.access)
		if err != nil {
			r.log.Printf("warning: cannot check whether other teams use the namespace %s: %s", name, err)
		} else if closed != nil {
			lacks = append(lacks, "write to the databases "+abbreviateList(closed))
		}
	}
	if wider := r.broker.found.WiderUsers; wider != nil {
		lacks = append(lacks, "publish to all exchanges that the users "+abbreviateList(wider)+" can publish to")
	}
	if lacks == nil {
		return
	}
	r.log.Printf("warning: namespace %s already existed and might be shared with other sidecars, but the user %s cannot %s. "+
		"If another sidecar dies during such a write, your sidecars cannot finish the write and will quarantine it",
		name, r.store.user.Name, strings.Join(lacks, ", or "))
	r.log.Printf("either use a separate namespace, with --set FENCERIDER_NAMESPACE=fencerider-NAME, or give all teams that share " +
		"the namespace write access to each other's databases and exchanges; see docs/setup.md#a-second-team")
}

// abbreviateList joins the first five names with commas, and adds a count of the remaining names.
func abbreviateList(names []string) string {
	const shown = 5
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}

// hasNamespace reports whether the namespace exists in Valkey. In a dry run, the sidecars' user may
// not exist yet, so it logs in as the administrator instead.
func (r *runner) hasNamespace(ctx context.Context, name string) (bool, error) {
	login := r.store.user
	if r.DryRun && r.store.plan != nil && r.store.plan.IsUsed() {
		login = r.store.admin
	} else if r.DryRun && !r.store.isPrepared {
		return false, nil // Valkey is unused, and reading a key would make the real run treat it as in use
	}
	store, err := valkeystore.Open(valkeystore.Options{
		URL: r.store.URL.String(), TLS: r.store.TLS, Username: login.Name, Password: login.Password,
		Namespace: name, StarIntelPrefix: r.settings.StarIntelPrefix, AllowVolatile: true,
	})
	if err != nil {
		return false, err
	}
	defer store.Close()
	if _, err = store.Shards(ctx); err == nil || errors.Is(err, leaseclient.ErrNotMade) {
		return err == nil, nil
	}
	problem := r.store.Explain(ctx, err)
	return false, fmt.Errorf("cannot read the namespace %s: %s; %s", name, problem.Cause, problem.Remedy)
}
