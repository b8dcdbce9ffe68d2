package cli

import (
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// policyCommand builds the `fencerider policy` command group, which suggests, checks and explains
// policy files.
func policyCommand(environ []string) *cobra.Command {
	cmd := &cobra.Command{Use: "policy", Short: "Suggest, check and explain policy files"}
	var classes []string
	check := &cobra.Command{
		Use: "check FILE", Short: "Validate a policy file, and list what it refuses or leaves unprotected",
		Long: "Validates a policy file without contacting any server. If the file is valid, the command also warns\n" +
			"about likely mistakes. It lists the writes that the policy always refuses, and the traffic that\n" +
			"passes without a lease check. Exits with 2 if the file is invalid.",
		Example: "  fencerider policy check policy.yaml",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return usage.Errorf("policy check requires exactly one policy file")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := app.ParsePolicy(args[0], policy.ParseOptions{Classes: classes})
			if err != nil {
				return err
			}
			printf(cmd.OutOrStdout(), "%s is valid\n", args[0])
			for _, w := range p.Warnings() {
				printf(cmd.OutOrStdout(), "warning: %s\n", w)
			}
			for _, k := range p.ConstantKeys() {
				printf(cmd.OutOrStdout(), "constant key: %s\n", k)
			}
			if rules := p.RulesWithMaxRequeues(); rules != nil {
				printf(cmd.OutOrStdout(), "requeue limit: %s: %s\n", strings.Join(rules, ", "), policy.DeadLetterExchangeWarning)
			}
			for _, r := range p.UncoveredWrites() {
				printf(cmd.OutOrStdout(), "refuses: %s\n", r)
			}
			for _, u := range p.Unprotected() {
				printf(cmd.OutOrStdout(), "unprotected: %s\n", u)
			}
			b, err := os.ReadFile(args[0])
			if err != nil {
				return usage.Errorf("cannot read the policy file: %w", err)
			}
			changes, err := policy.Changes(b, policy.ParseOptions{Classes: classes})
			if err != nil {
				return err
			}
			for _, c := range changes {
				printf(cmd.OutOrStdout(), "with version 2: %s\n", c)
			}
			return nil
		},
	}
	check.Flags().StringSliceVar(&classes, "operation-classes", []string{leaseclient.DefaultComponent},
		"operation classes that the policy may use, as in FENCERIDER_OPERATION_CLASSES")
	schema := &cobra.Command{
		Use: "schema", Short: "Print the JSON Schema for policy files, for use in editors", Args: noArgs,
		Example: "  fencerider policy schema > policy.schema.json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := cmd.OutOrStdout().Write(policy.Schema())
			return err
		},
	}
	cmd.AddCommand(check, explainCommand(environ), suggestCommand(environ), schema)
	return cmd
}
