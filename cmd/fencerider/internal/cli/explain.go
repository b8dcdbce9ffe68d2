package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// maxExplainBody is the largest body that `fencerider policy explain` reads, in bytes.
const maxExplainBody = 64 << 20

// explainTimeout is the timeout for looking up a lease's holder in the lease store.
const explainTimeout = 3 * time.Second

// explainFlags holds the flags of `fencerider policy explain`.
type explainFlags struct {
	file, couch, exchange, body string
	// delivery holds the queue, exchange, routing key and properties of the job to explain.
	delivery         policy.Delivery
	headers, classes []string
}

// explainCommand builds `fencerider policy explain`, which shows how the policy would handle one
// write or job.
func explainCommand(environ []string) *cobra.Command {
	var x explainFlags
	cmd := &cobra.Command{
		Use:   "explain (--couch 'METHOD TARGET' | --publish EXCHANGE ROUTING-KEY) [flags]\n  fencerider policy explain --delivery QUEUE [flags]",
		Short: "Show how the policy would handle a given write or job",
		Long: "Shows which policy rule matches a write or a job, which lease it requires, and what the sidecar\n" +
			"would do with it. If the sidecar's settings are available, it also shows who holds that lease.\n" +
			"Nothing is written or published.\n\n" +
			"Describe the write or job with exactly one of --couch, --publish and --delivery, and add --body and\n" +
			"--header as needed. Exits with 7 if the policy would refuse it.",
		Example: `  fencerider policy explain --policy policy.yaml --delivery jobs --body '{"order_id": "order-7"}'` + "\n" +
			"  fencerider policy explain --policy policy.yaml --couch 'PUT /results/invoice-7' --body @doc.json\n" +
			"  fencerider policy explain --publish documents documents.new.page --header x-target-id=1\n" +
			"  fencerider policy explain --delivery celery --header fencerider-parameters=order_id --body '[[7], {}, {}]'",
		Args: func(cmd *cobra.Command, args []string) error {
			if left := slices.DeleteFunc([]string{"couch", "publish", "delivery"}, cmd.Flags().Changed); len(left) != 2 {
				return usage.Errorf("policy explain requires exactly one of --couch, --publish and --delivery")
			}
			ofJob := []string{"delivery", "exchange", "routing-key", "type", "app-id", "correlation-id", "message-id"}
			if x.delivery.Queue == "" && slices.ContainsFunc(ofJob, cmd.Flags().Changed) {
				return usage.Errorf("--delivery with a queue name is required to explain a job, or to use --exchange, --routing-key, " +
					"--type or another property")
			}
			if want := map[bool]int{true: 1, false: 0}[cmd.Flags().Changed("publish")]; len(args) != want {
				return usage.Errorf("--publish EXCHANGE must be followed by one routing key; " +
					"--couch and --delivery take no further arguments")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return x.run(cmd, environ, args) },
	}
	f := cmd.Flags()
	f.StringVar(&x.file, "policy", "", "policy file; overrides FENCERIDER_POLICY_FILE")
	f.StringVar(&x.couch, "couch", "", "explain this CouchDB request, given as 'METHOD PATH'")
	f.StringVar(&x.exchange, "publish", "", "explain a message published to this exchange; pass the routing key as the next argument")
	f.StringVar(&x.delivery.Queue, "delivery", "", "explain a job delivered from this queue")
	f.StringVar(&x.delivery.Exchange, "exchange", "", "with --delivery: the exchange that the job was published to")
	f.StringVar(&x.delivery.RoutingKey, "routing-key", "", "with --delivery: the job's routing key")
	f.StringVar(&x.delivery.Type, "type", "", "with --delivery: the message's type property")
	f.StringVar(&x.delivery.AppID, "app-id", "", "with --delivery: the message's app_id property")
	f.StringVar(&x.delivery.CorrelationID, "correlation-id", "", "with --delivery: the message's correlation_id property")
	f.StringVar(&x.delivery.MessageID, "message-id", "", "with --delivery: the message's message_id property")
	f.StringVar(&x.body, "body", "", "request or message body, or @FILE; for a deletion, copy or attachment, pass the stored document")
	f.StringArrayVar(&x.headers, "header", nil, "request or message header, as name=value; can be repeated")
	f.StringSliceVar(&x.classes, "operation-classes", []string{leaseclient.DefaultComponent},
		"operation classes that the policy may use, as in FENCERIDER_OPERATION_CLASSES")
	return cmd
}

// run prints the policy's decision for the write or job that the flags describe.
func (x explainFlags) run(cmd *cobra.Command, environ, args []string) error {
	c, configured := config.Load(environ)
	if x.file == "" {
		// Load the settings without requiring all of them, because this command needs only the
		// policy.
		part, err := config.LoadPartial(environ)
		if err != nil {
			return err
		}
		x.file = part.PolicyFile
		if !cmd.Flags().Changed("operation-classes") {
			x.classes = part.OperationClasses
		}
	}
	var p *policy.Policy
	if x.file != "" {
		var err error
		if p, err = app.ReadPolicy(x.file, x.classes); err != nil {
			return err
		}
	}
	body, err := readBodyFlag(x.body)
	if err != nil {
		return err
	}
	header, err := parseHeaderFlags(x.headers)
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	leaseState := func(id leaseclient.Identity) string {
		if configured != nil {
			return "not looked up: the sidecar's settings are missing"
		}
		return describeHolder(cmd.Context(), c, id)
	}
	if p == nil {
		fmt.Fprintln(out, "policy:   none; every fenced write requires the lease of the sidecar's fixed key")
		fmt.Fprintln(out, "          if your sidecar runs with --policy, pass the same flag to this command")
	}
	if m := x.delivery; m.Queue != "" {
		m.Header, m.Body = messageHeaders(header), body
		if m.Exchange == "" && m.RoutingKey == "" {
			m.RoutingKey = m.Queue
		}
		return explainDelivery(out, p, m, leaseState)
	}
	if len(args) == 1 {
		d, _ := p.ResolvePublish(policy.Publish{Exchange: x.exchange, RoutingKey: args[0], Header: messageHeaders(header), Body: body})
		explainDecision(out, p, d, leaseState)
		explainLeaseIDRequired(out, d, fence.HeaderLease)
		if d.Verdict == policy.Deny {
			return errPolicyDenied
		}
		return nil
	}
	method, path, ok := strings.Cut(x.couch, " ")
	if !ok || !strings.HasPrefix(path, "/") {
		return usage.Errorf("--couch requires an HTTP method and a path, such as 'PUT /database/document'")
	}
	var own []string
	if configured == nil {
		own = []string{c.AuditDatabase, c.RegistryDatabase}
	}
	e, err := couch.Explain(p, method, path, header, body, own...)
	if err != nil {
		return usage.Wrap(err)
	}
	return explainRequest(out, p, e, leaseState)
}

// explainRequest prints the policy's decision about a request to CouchDB.
func explainRequest(out io.Writer, p *policy.Policy, e couch.Explanation, leaseState func(leaseclient.Identity) string) error {
	denied := e.Refused != ""
	switch {
	case e.Refused != "":
		printf(out, "verdict:  refused\nreason:   %s\n", e.Refused)
	case !e.Fenced:
		fmt.Fprintln(out, "verdict:  forwarded unchanged; no lease is required")
	}
	for _, doc := range e.Documents {
		if len(e.Documents) > 1 {
			printf(out, "\ndocument: %s\n", doc.ID)
		}
		explainDecision(out, p, doc.Decision, leaseState)
		explainLeaseIDRequired(out, doc.Decision, fence.HTTPHeaderLease)
		if v := doc.Decision.Verdict; v != policy.Deny && v != policy.Off && v != policy.Pass {
			printf(out, "stamp:    %s\n", p.StampPath())
		}
		if doc.Decision.Ordered {
			printf(out, "origin:   ordered; refused as superseded if the document records a higher token than the job's message, "+
				"for the same lock\n")
		}
		denied = denied || doc.Decision.Verdict == policy.Deny
	}
	if denied {
		return errPolicyDenied
	}
	return nil
}

// errPolicyDenied makes `policy explain` exit with code 7. It is returned if the policy would
// refuse the write or job regardless of which leases are held.
var errPolicyDenied = &exitStatusError{exitDenied}

// explainDecision prints a policy decision.
func explainDecision(w io.Writer, p *policy.Policy, d policy.Decision, leaseState func(leaseclient.Identity) string) {
	explainRule(w, p, d.Rule)
	switch d.Verdict {
	case policy.Fenced:
		printf(w, "verdict:  requires the lease of this identity\nidentity: %s\nlock key: %s\nlease:    %s\n", d.Identity.Canonical(),
			d.Identity.LockKey(), leaseState(d.Identity))
		if d.Borrows() {
			printf(w, "borrows:  %s with fencing token %d; the write is refused unless that is StarIntel's current lease on the key\n",
				d.MessageLease.LeaseID, d.MessageLease.Token)
		} else if d.OnWrite {
			fmt.Fprintln(w, "acquired: by the sidecar for this write, unless it already holds the lease")
		}
	case policy.SingleLease:
		fmt.Fprintln(w, "verdict:  requires the sidecar's lease; if the sidecar holds several, the write must include a lease ID")
	case policy.AtWorker:
		fmt.Fprintln(w, "verdict:  requires the lease of the job that the worker is processing")
	case policy.Off, policy.Pass:
		fmt.Fprintln(w, "verdict:  forwarded unchanged; no lease is required")
	case policy.Deny:
		printf(w, "verdict:  refused\nreason:   %s\n", d.Reason)
	}
}

// explainLeaseIDRequired prints a line if the policy requires the write to carry its lease ID, and
// says which header to use.
func explainLeaseIDRequired(w io.Writer, d policy.Decision, header string) {
	if d.LacksRequiredLeaseID("") {
		printf(w,
			"unnamed:  deny in %s; the write is refused unless it sends its lease ID in the %s header\n", d.LeaseIDRequiredBy, header)
	}
}

// explainRule prints the location of the matching policy rule. If the rule uses the `key`
// shorthand, it also prints the fields that the shorthand expands to.
func explainRule(w io.Writer, p *policy.Policy, rule string) {
	if rule != "" {
		printf(w, "rule:     %s\n", rule)
	}
	if longForm := p.KeyOf(rule); longForm != "" {
		printf(w, "key:      shorthand for %s\n", longForm)
	}
}

// describeHolder looks up the lease of an identity in the lease store, and describes who holds it.
func describeHolder(ctx context.Context, c *config.Config, id leaseclient.Identity) string {
	p := app.New(c)
	defer p.Close()
	store, err := p.Store()
	if err != nil {
		return "not looked up: " + err.Error()
	}
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	l, err := store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: time.Now().Add(explainTimeout)})
	switch {
	case leaseclient.CodeOf(err) == leaseclient.CodeNotFound:
		return "not held"
	case err != nil:
		return "not looked up: " + leaseclient.AsError(err).Public()
	case l.Lease.State != leaseclient.StateActive:
		return "not held; the last lease is " + string(l.Lease.State)
	}
	return fmt.Sprintf("held by %s on instance %s, fencing token %d", l.Lease.PrincipalID, l.Lease.InstanceID, l.Lease.Token)
}

// readBodyFlag returns the value of --body: the text itself, or the content of @FILE.
func readBodyFlag(flag string) ([]byte, error) { return readTextOrFile("body", flag) }

// readTextOrFile returns a flag's text, or the content of @FILE.
func readTextOrFile(what, flag string) ([]byte, error) {
	name, isFile := strings.CutPrefix(flag, "@")
	if !isFile {
		return []byte(flag), nil
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, usage.Errorf("cannot read %s: %w", what, err)
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, maxExplainBody+1))
	if err == nil && len(b) > maxExplainBody {
		err = fmt.Errorf("the file is larger than %d bytes", maxExplainBody)
	}
	if err != nil {
		return nil, usage.Errorf("cannot read %s: %w", what, err)
	}
	return b, nil
}

// parseHeaderFlags parses the name=value pairs of the --header flags.
func parseHeaderFlags(flags []string) (http.Header, error) {
	out := make(http.Header)
	for _, f := range flags {
		name, value, ok := strings.Cut(f, "=")
		if !ok || name == "" {
			return nil, usage.Errorf("--header %q must have the form name=value", f)
		}
		out[name] = append(out[name], value)
		if canonical := http.CanonicalHeaderKey(name); canonical != name {
			out[canonical] = append(out[canonical], value)
		}
	}
	return out, nil
}

// messageHeaders returns the function with which a policy looks up the headers of an AMQP message.
// Unlike in HTTP, header names are case-sensitive.
func messageHeaders(h http.Header) func(string) policy.Value {
	return func(name string) policy.Value {
		switch v := h[name]; len(v) {
		case 0:
			return policy.Value{}
		case 1:
			return policy.Value{Kind: policy.Text, Text: v[0]}
		default:
			return policy.Value{Kind: policy.Repeated}
		}
	}
}
