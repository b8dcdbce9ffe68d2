package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// leaseFlags holds the flags that all lease commands share.
type leaseFlags struct {
	environ         []string
	address, socket string
	asJSON          bool
	timeout         time.Duration
	requestID       string
	// lookup is the identity given to a read-only lease command. If the API refuses it as
	// incomplete or invalid, the command resolves it with [identityFlags.resolve] and retries.
	lookup *identityFlags
	// searchKey holds the key given to a read-only lease command. If the lookup finds nothing, the
	// command retries with the keys that the policy derives from it, such as its hash.
	searchKey identityFlags
}

// leaseCommand builds the `fencerider lease` command group, which manages leases through a running
// sidecar.
func leaseCommand(environ []string) *cobra.Command {
	a := &leaseFlags{environ: environ}
	cmd := &cobra.Command{
		Use: "lease", Short: "Manage leases through a running sidecar",
		Long: "Manages leases through the lease API of a running sidecar. By default, the commands use the local\n" +
			"sidecar's control socket. To connect over TCP, set --url or FENCERIDER_API_URL, and provide an API\n" +
			"key in FENCERIDER_API_KEY_FILE.\n\n" +
			"Seven values say what a lease locks: the key (--target) and six others, such as --tenant. One lease\n" +
			"blocks another only if all seven values are the same for both.\n\n" +
			"Exit codes:\n\n" +
			"    0  success\n" +
			"    1  any error not listed below\n" +
			"    2  the request is invalid\n" +
			"    3  a server is unreachable, and nothing was changed\n" +
			"    4  someone else holds the lease\n" +
			"    5  the lease was lost\n" +
			"    6  the outcome is unknown\n" +
			"    7  access was denied\n" +
			"    8  the lease was not found\n\n" +
			"See docs/without-a-queue.md#acquire-your-own-leases.",
		Example: "  fencerider lease inspect --target order-7 --socket /run/fencerider/a/control.sock",
	}
	f := cmd.PersistentFlags()
	f.StringVar(&a.address, "url", "", "URL of the lease API, to connect over TCP instead of the control socket")
	f.StringVar(&a.socket, "socket", "", "path of the sidecar's control socket")
	f.BoolVar(&a.asJSON, "json", false, "print the API's response as JSON, including error responses")
	f.DurationVar(&a.timeout, "timeout", 30*time.Second, "how long to wait for the response")
	f.StringVar(&a.requestID, "request-id", "",
		"idempotency key for the request; repeating a request with the same ID returns the original result")
	cmd.AddCommand(
		a.acquireCommand(), a.ownerCommand("renew", "Extend a lease by its TTL"), a.ownerCommand("release",
			"Release a lease that you hold"), a.adoptCommand(),
		a.inspectCommand(), a.listCommand(), a.historyCommand(),
		a.invalidateCommand("force-release", "Invalidate someone else's lease for operational reasons, such as a hung job", "the job hangs"),
		a.invalidateCommand("revoke", "Invalidate someone else's lease for security reasons, such as stolen credentials", "stolen credentials"),
	)
	return cmd
}

// identityFlags holds the flags for the components of a lease identity: key, tenant, program and so
// on.
type identityFlags leaseclient.Identity

func (i *identityFlags) register(f *pflag.FlagSet) {
	f.StringVar(&i.TargetID, "target", "", "key that the lease protects, such as order-7; write {any:TEXT} for a URL or other free text")
	f.StringVar(&i.TenantID, "tenant", "", "tenant (customer) that the key belongs to")
	f.StringVar(&i.ProgramID, "program", "", "program (project) that the key belongs to")
	f.StringVar(&i.TargetNamespace, "namespace", "", "type of key, such as orders; unrelated to "+config.Prefix+"NAMESPACE")
	f.StringVar(&i.ActorName, "actor", "", "type of worker; different actors can hold leases on the same key at the same time")
	f.StringVar(&i.WorkflowName, "workflow", "",
		"workflow within an actor; different workflows can hold leases on the same key at the same time")
	f.StringVar(&i.OperationClass, "class", "", "operation class, which must be listed in "+config.Prefix+"OPERATION_CLASSES")
}

// addTo adds the identity flags that were set to a request.
func (i *identityFlags) addTo(body map[string]any) {
	setNonEmpty(body, "tenant_id", i.TenantID, "program_id", i.ProgramID, "target_namespace", i.TargetNamespace, "target_id", i.TargetID,
		"actor_name", i.ActorName, "workflow_name", i.WorkflowName, "operation_class", i.OperationClass)
}

// setNonEmpty adds alternating names and values to a request body, skipping empty values.
func setNonEmpty(body map[string]any, pairs ...string) {
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			body[pairs[i]] = pairs[i+1]
		}
	}
}

// setMillis adds a duration to a request body, in milliseconds. A zero duration means that the flag
// wasn't set, and is omitted so that the sidecar applies its default.
func setMillis(body map[string]any, name string, d time.Duration) {
	if d != 0 {
		body[name] = d.Milliseconds()
	}
}

// call sends an operation to the lease API and prints the response.
func (a *leaseFlags) call(cmd *cobra.Command, path string, body map[string]any, show func(w io.Writer, s api.Success)) error {
	c, err := config.LoadPartial(a.environ)
	if err != nil {
		return err
	}
	cl, err := newAPIClient(c, a.address, a.socket)
	if err != nil {
		return err
	}
	if a.requestID == "" {
		a.requestID = leaseclient.NewID("request")
	}
	body["request_id"] = a.requestID
	ctx, cancel := context.WithTimeout(cmd.Context(), a.timeout)
	defer cancel()
	ans, err := cl.Operation(ctx, path, body)
	if err == nil && a.lookup != nil && refusesIdentity(ans.Failure) {
		a.lookup.resolve(ctx, cl).addTo(body)
		ans, err = cl.Operation(ctx, path, body)
	}
	if err == nil && a.searchKey.TargetID != "" && foundNothing(ans.Success, ans.Failure) {
		for _, key := range a.searchKey.derivedKeys(ctx, c, cl, cmd.ErrOrStderr()) {
			body["target_id"] = key
			// Keep the original response unless the derived key produces a result. "Access denied"
			// isn't a result, because the API key's scopes may not cover the derived key.
			other, failed := cl.Operation(ctx, path, body)
			denied := failed == nil && other.Failure != nil && other.Failure.Code == leaseclient.CodeAccessDenied
			if failed != nil || !denied && !foundNothing(other.Success, other.Failure) {
				ans, err = other, failed
				break
			}
		}
	}
	if leaseclient.CodeOf(err) == leaseclient.CodeOutcomeUnknown {
		return fmt.Errorf("%w; repeat the command with --request-id %s to find out whether "+
			"it succeeded", userError("call the lease API", err), a.requestID)
	}
	if err != nil {
		return userError("call the lease API", err)
	}
	if a.asJSON {
		fmt.Fprintf(jsonEscaper{cmd.OutOrStdout()}, "%s\n", ans.Raw)
	}
	if ans.Failure != nil {
		return &responseError{*ans.Failure, a.requestID}
	}
	if !a.asJSON {
		show(cmd.OutOrStdout(), ans.Success)
	}
	return nil
}

func (a *leaseFlags) acquireCommand() *cobra.Command {
	var id identityFlags
	var ttl, life, wait time.Duration
	var instance, execution, job, trace, metadata string
	cmd := &cobra.Command{
		Use: "acquire", Short: "Acquire a lease if it is free", Args: noArgs,
		Long: "Acquires a lease on the key given with --target. If someone else holds the lease and it doesn't\n" +
			"become free within --wait, the command exits with 4.\n\n" +
			"If you acquire the lease through the sidecar's local control socket, the sidecar renews it\n" +
			"automatically. Over TCP, you must renew it yourself with `fencerider lease renew`, using the same\n" +
			"--instance.",
		Example: "  fencerider lease acquire --target order-7 --wait 10s",
		RunE: func(cmd *cobra.Command, _ []string) error {
			body := map[string]any{}
			id.addTo(body)
			setMillis(body, "ttl_ms", ttl)
			setMillis(body, "maximum_lifetime_ms", life)
			setMillis(body, "wait_ms", wait)
			setNonEmpty(body, "service_instance_id", instance, "execution_id", execution, "job_id", job, "trace_id", trace)
			if metadata != "" {
				var m map[string]any
				if err := json.Unmarshal([]byte(metadata), &m); err != nil {
					return usage.Errorf("--metadata must be a JSON object")
				}
				body["metadata"] = json.RawMessage(metadata)
			}
			return a.call(cmd, "/v1/leases/acquire", body, showLease)
		},
	}
	f := cmd.Flags()
	id.register(f)
	f.DurationVar(&ttl, "ttl", 0, "how long the lease lasts without being renewed; if omitted, the sidecar's default applies")
	f.DurationVar(&life, "max-lifetime", 0, "maximum total lifetime of the lease, including renewals")
	f.DurationVar(&wait, "wait", 0, "how long to wait for the lease if someone else holds it")
	f.StringVar(&instance, "instance", "", "over TCP: ID of the service instance (process) that will hold the lease")
	f.StringVar(&execution, "execution-id", "", "execution ID to store with the lease")
	f.StringVar(&job, "job-id", "", "job ID to store with the lease")
	f.StringVar(&trace, "trace-id", "", "trace ID to store with the lease")
	f.StringVar(&metadata, "metadata", "", "JSON object to store with the lease")
	return cmd
}

// requireLeaseID requires exactly one argument, a lease ID.
func requireLeaseID(_ *cobra.Command, args []string) error {
	if len(args) != 1 {
		return usage.Errorf("expected exactly one argument, a lease ID")
	}
	return nil
}

// ownerCommand builds `lease renew` or `lease release`, the commands that a lease's owner uses.
func (a *leaseFlags) ownerCommand(name, short string) *cobra.Command {
	var token uint64
	var instance string
	cmd := &cobra.Command{
		Use: name + " LEASE_ID", Short: short, Args: requireLeaseID,
		Example: "  fencerider lease " + name + " LEASE_ID",
		RunE: func(cmd *cobra.Command, args []string) error {
			body := map[string]any{"lease_id": args[0]}
			if token != 0 {
				body["fencing_token"] = token
			}
			setNonEmpty(body, "service_instance_id", instance)
			return a.call(cmd, "/v1/leases/"+name, body, showLease)
		},
	}
	cmd.Flags().Uint64Var(&token, "token", 0, "fencing token of the lease; required over TCP")
	cmd.Flags().StringVar(&instance, "instance", "", "ID of the service instance that holds the lease; required over TCP")
	return cmd
}

// invalidateCommand builds `lease force-release` or `lease revoke`, which invalidate another
// owner's lease.
func (a *leaseFlags) invalidateCommand(name, short, exampleReason string) *cobra.Command {
	var token uint64
	var reason, incident string
	var drain time.Duration
	cmd := &cobra.Command{
		Use: name + " LEASE_ID", Short: short, Args: requireLeaseID,
		Long: short + ".\n\n" +
			"The sidecar refuses any later write that uses the lease. If the lease belongs to a job, the job is\n" +
			"retried; to dead-letter the job instead, use `fencerider cancel`.\n\n" +
			"Fencerider records a `force-release` differently from a `revoke`. After `revoke`, the lease history\n" +
			"and the audit log show the lease as \"revoked\".\n\n" +
			"Copy the lease ID and the value for --token from `fencerider lease inspect`. They ensure that the\n" +
			"command can't affect a newer lease on the same key. Use --reason to say why you are ending the\n" +
			"lease.\n\n" +
			"You need an API key with the targets:force-release capability, even if you connect through the\n" +
			"sidecar's local control socket. You can't invalidate a lease with the same API key that was used to\n" +
			"acquire it.",
		Example: "  fencerider lease " + name + " LEASE_ID --token 7 --reason '" + exampleReason + "'",
		RunE: func(cmd *cobra.Command, args []string) error {
			body := map[string]any{"lease_id": args[0], "fencing_token": token}
			setNonEmpty(body, "reason", reason, "incident_id", incident)
			setMillis(body, "drain_ms", drain)
			return a.call(cmd, "/v1/leases/"+name, body, func(w io.Writer, s api.Success) {
				showLease(w, s)
				if s.InFlight != nil && *s.InFlight > 0 {
					printf(w, "%d previously accepted writes are still in flight\n", *s.InFlight)
				}
			})
		},
	}
	cmd.Flags().Uint64Var(&token, "token", 0, "fencing token of the lease to invalidate; required")
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log; required")
	cmd.Flags().StringVar(&incident, "incident", "", "incident ID to record in the audit log")
	cmd.Flags().DurationVar(&drain, "drain", 0, "how long to wait for writes that were already accepted under the lease to finish")
	return cmd
}

// inspectCommand builds `lease inspect`, which shows one lease.
func (a *leaseFlags) inspectCommand() *cobra.Command {
	var id identityFlags
	cmd := &cobra.Command{
		Use: "inspect [LEASE_ID]", Short: "Show a lease, given its ID or its key (with --tenant and similar flags)",
		Example: "  fencerider lease inspect --target order-7\n" +
			"  fencerider lease inspect LEASE_ID",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return requireLeaseID(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			body := map[string]any{}
			id.addTo(body)
			if len(args) == 1 {
				body["lease_id"] = args[0]
			}
			a.lookup, a.searchKey = &id, id
			return a.call(cmd, "/v1/leases/inspect", body, showLease)
		},
	}
	id.register(cmd.Flags())
	return cmd
}

// pageFlags holds the pagination flags of the commands that list leases.
type pageFlags struct {
	limit  int
	cursor string
}

func (p *pageFlags) register(f *pflag.FlagSet) {
	f.IntVar(&p.limit, "limit", 0, "maximum number of rows per page")
	f.StringVar(&p.cursor, "cursor", "", "cursor printed by the previous page, to fetch the next page")
}

func (p *pageFlags) addTo(body map[string]any) {
	if p.limit != 0 {
		body["limit"] = p.limit
	}
	setNonEmpty(body, "cursor", p.cursor)
}

// printNextCursor prints the --cursor flag for fetching the next page, if there is one.
func printNextCursor(w io.Writer, cursor string) {
	if cursor != "" {
		printf(w, "next page: --cursor %s\n", cursor)
	}
}

// listCommand builds `lease list`, which lists active leases.
func (a *leaseFlags) listCommand() *cobra.Command {
	var by, tenant, program, owner, namespace, key string
	var p pageFlags
	cmd := &cobra.Command{
		Use: "list", Short: "List the active leases for one key, one lease owner or one program (project)", Args: noArgs,
		Example: "  fencerider lease list --tenant main --program shop",
		RunE: func(cmd *cobra.Command, _ []string) error {
			body := map[string]any{}
			switch {
			case by == "" && key != "":
				by = string(leaseclient.ListByTarget)
			case by == "" && owner != "":
				by = string(leaseclient.ListByOwner)
			}
			setNonEmpty(body, "by", by, "tenant_id", tenant, "program_id", program, "owner_principal_id", owner, "target_namespace", namespace,
				"target_id", keyComponent(key))
			p.addTo(body)
			a.searchKey = identityFlags{TenantID: tenant, ProgramID: program, TargetNamespace: namespace, TargetID: key}
			return a.call(cmd, "/v1/leases/list", body, func(w io.Writer, s api.Success) {
				if s.Leases != nil {
					showLeases(w, *s.Leases)
				}
				printNextCursor(w, s.NextCursor)
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&by, "by", "", "list by 'program', 'owner' or 'target' (key); if omitted, it is inferred from the other flags")
	f.StringVar(&tenant, "tenant", "", "tenant (customer) whose leases to list")
	f.StringVar(&program, "program", "", "program (project) whose leases to list")
	f.StringVar(&owner, "owner", "", "principal (owner identity) whose leases to list")
	f.StringVar(&namespace, "namespace", "", "type of key, such as orders; unrelated to FENCERIDER_NAMESPACE")
	f.StringVar(&key, "target", "", "key whose leases to list, written as it appears in the job")
	p.register(f)
	return cmd
}

// historyCommand builds `lease history`, which lists the past leases of an identity.
func (a *leaseFlags) historyCommand() *cobra.Command {
	var id identityFlags
	var p pageFlags
	cmd := &cobra.Command{
		Use: "history", Short: "List a key's past leases, newest first, with who ended each lease and why", Args: noArgs,
		Example: "  fencerider lease history --target order-7",
		RunE: func(cmd *cobra.Command, _ []string) error {
			body := map[string]any{}
			id.addTo(body)
			p.addTo(body)
			a.lookup, a.searchKey = &id, id
			return a.call(cmd, "/v1/leases/history", body, func(w io.Writer, s api.Success) {
				if s.Entries != nil {
					showEnded(w, *s.Entries)
				}
				printNextCursor(w, s.NextCursor)
			})
		},
	}
	id.register(cmd.Flags())
	p.register(cmd.Flags())
	return cmd
}

// showLease prints a lease with one field per line.
func showLease(w io.Writer, s api.Success) {
	l := s.Lease
	if l == nil {
		return
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	state := l.State
	if s.CurrentState != "" {
		state = s.CurrentState
	}
	for _, row := range [...][2]string{
		{"lease", l.LeaseID}, {"state", string(state)}, {"fencing token", fmt.Sprint(l.Token)},
		{"key", l.Identity.TargetNamespace + "/" + l.Identity.TargetID},
		{"tenant, program", l.Identity.TenantID + ", " + l.Identity.ProgramID},
		{"actor, workflow, class", strings.Join([]string{l.Identity.ActorName, l.Identity.WorkflowName, l.Identity.OperationClass}, ", ")},
		{"acquired", l.AcquiredAt.String()}, {"expires", l.ExpiresAt.String()}, {"instance", l.InstanceID}, {"execution", l.ExecutionID},
	} {
		if row[1] != "" {
			printf(t, "%s\t%s\n", row[0], row[1])
		}
	}
	_ = t.Flush()
}

// orDash returns a dash for an empty table cell.
func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// showLeases prints a table of active leases.
func showLeases(w io.Writer, leases []api.Lease) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "KEY\tACTOR\tWORKFLOW\tCLASS\tTOKEN\tEXPIRES\tLEASE")
	for _, l := range leases {
		id := l.Identity
		printf(t, "%s/%s\t%s\t%s\t%s\t%d\t%s\t%s\n", id.TargetNamespace, id.TargetID, id.ActorName, id.WorkflowName, id.OperationClass,
			l.Token, l.ExpiresAt, orDash(l.LeaseID))
	}
	_ = t.Flush()
}

// showEnded prints a table of past leases, with who ended each lease and why.
func showEnded(w io.Writer, entries []api.EndedLease) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "ENDED\tSTATE\tTOKEN\tLEASE\tBY\tREASON\tINCIDENT")
	for _, e := range entries {
		printf(t, "%s\t%s\t%d\t%s\t%s\t%s\t%s\n", e.EndedAt, e.Lease.State, e.Lease.Token, e.Lease.LeaseID, orDash(e.EndedBy),
			orDash(e.Reason), orDash(e.Incident))
	}
	_ = t.Flush()
}
