package cli

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/control"
)

// doctorFlags holds the flags of `fencerider doctor`.
type doctorFlags struct {
	workerCouchDB, workerAMQP, management string
	policy                                string
	databases                             []string
	json, strict                          bool
}

// doctorCommand builds `fencerider doctor`, which checks a deployment's servers, policy and
// settings.
func doctorCommand(environ []string) *cobra.Command {
	var f doctorFlags
	cmd := &cobra.Command{
		Use: "doctor", Short: "Check the servers, policy and settings, and suggest fixes", Args: noArgs,
		Example: "  fencerider doctor --env-file fencerider.env\n" +
			"  fencerider doctor --env-file fencerider.env --policy policy.yaml",
		Long: "Checks a sidecar's settings and policy, and uses those settings to check Valkey, CouchDB and\n" +
			"RabbitMQ. In CouchDB, it also checks your databases, Fencerider's validation functions (guards) and\n" +
			"Fencerider's own database (the registry). The command suggests a fix for each problem, and leaves no\n" +
			"data behind.\n\n" +
			"With --worker-couchdb-url or --worker-amqp-url, it also checks whether a worker's credentials would\n" +
			"let it bypass the sidecar.\n\n" +
			"Exits with 0 if no check failed, and with 1 otherwise. With --strict, warnings count as failures,\n" +
			"except for the warning that a dead-letter queue contains messages.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := app.LoadRunnable(slices.Concat(environ, (&sidecarFlags{policy: f.policy}).settings()))
			if err != nil {
				return err
			}
			p := app.New(c)
			defer p.Close()
			o, err := doctorOptions(p, f)
			if err != nil {
				return err
			}
			o.Status = func(ctx context.Context) (status control.Status, err error) {
				_, err = callSidecar(ctx, environ, http.MethodGet, "/v1/status", nil, &status)
				return status, err
			}
			for _, text := range exposedEnvFiles(cmd) {
				o.Settings = append(o.Settings, doctor.Finding{Check: "env file", State: doctor.Warning, Found: text})
			}
			if !o.UnderDev {
				envFiles, _ := cmd.Flags().GetStringArray(envFileFlag)
				o.Settings = append(o.Settings, setup.CheckOpenPorts(c, envFiles...)...)
			}
			found := doctor.Examine(cmd.Context(), o)
			if cmd.Context().Err() != nil {
				return errInterrupted // Print no findings: interrupted checks would look like failures.
			}
			if f.json {
				err = printJSON(cmd.OutOrStdout(), found)
			} else {
				err = printFindings(cmd.OutOrStdout(), found)
			}
			if err != nil {
				return err
			}
			if worst := doctor.Worst(found); worst == doctor.Failed || f.strict && worst == doctor.Warning {
				return &exitStatusError{exitFailure}
			}
			return nil
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.policy, "policy", "", "policy file; overrides "+config.Prefix+"POLICY_FILE")
	flags.StringVar(&f.workerCouchDB, "worker-couchdb-url", "",
		"direct CouchDB URL with a worker's credentials, or @FILE to read the URL from a file")
	flags.StringVar(&f.management, "rabbitmq-management-url", "",
		"RabbitMQ management API URL with a user tagged 'monitoring', or @FILE to read the URL from a file")
	flags.StringVar(&f.workerAMQP, "worker-amqp-url", "",
		"direct RabbitMQ URL with a worker's credentials, or @FILE to read the URL from a file")
	flags.StringSliceVar(&f.databases, "database", nil,
		"also check this fenced database, which the policy doesn't list by name; can be repeated")
	flags.BoolVar(&f.json, "json", false, "print the findings as JSON")
	flags.BoolVar(&f.strict, "strict", false, "treat warnings as failures")
	return cmd
}

// doctorOptions builds the options for doctor's checks, and opens clients for the servers given in
// the settings and flags.
func doctorOptions(p *app.Parts, f doctorFlags) (doctor.Options, error) {
	couch, couchErr := parseURLFlag("--worker-couchdb-url", f.workerCouchDB, "http")
	amqp, amqpErr := parseURLFlag("--worker-amqp-url", f.workerAMQP, "amqp")
	management, managementErr := parseURLFlag("--rabbitmq-management-url", f.management, "http")
	o, err := p.Doctor(couch)
	o.WorkerAMQP, o.Management = amqp, management
	for _, db := range f.databases {
		o.Patterns = false
		if !slices.Contains(o.Databases, db) {
			o.Databases = append(o.Databases, db)
		}
	}
	return o, cmp.Or(couchErr, amqpErr, managementErr, err)
}

// parseURLFlag parses a flag value that is a URL or @FILE. The URL must use the given scheme or its
// TLS variant. It returns nil if value is empty.
func parseURLFlag(flag, value, scheme string) (*url.URL, error) {
	if value == "" {
		return nil, nil
	}
	// Accept @FILE, which keeps the URL's password out of the process list.
	text, err := readTextOrFile(flag, value)
	if err != nil {
		return nil, err
	}
	u, err := url.Parse(strings.TrimSpace(config.NormalizeText(string(text))))
	if err != nil || u.Host == "" || strings.TrimSuffix(u.Scheme, "s") != scheme {
		// Don't quote the URL in the error, because it may contain a password.
		return nil, usage.Errorf("%s must be a URL of the form %s://[user:password@]host:port, "+
			"or @FILE to read the URL from a file", flag, scheme)
	}
	return u, nil
}

// printFindings prints doctor's findings with their advice as text, followed by a summary line.
func printFindings(w io.Writer, found []doctor.Finding) error {
	counts := map[doctor.State]int{}
	var b strings.Builder
	for _, f := range found {
		counts[f.State]++
		b.WriteString(f.Lines())
	}
	printf(&b, "\n%d ok, %d not checked, %d warnings, %d failed (%s)\n", counts[doctor.OK], counts[doctor.NotChecked],
		counts[doctor.Warning], counts[doctor.Failed], time.Now().UTC().Format(time.RFC3339))
	_, err := io.WriteString(w, b.String())
	return err
}
