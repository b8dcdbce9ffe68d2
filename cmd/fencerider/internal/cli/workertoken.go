package cli

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/spf13/cobra"
)

// tokenBytes is the number of random bytes in a worker's token.
const tokenBytes = 32

// workerTokenCommand builds `fencerider worker-token`, which generates a token that authenticates
// one of several workers sharing a sidecar.
func workerTokenCommand() *cobra.Command {
	return &cobra.Command{
		Use: "worker-token", Short: "Generate a token that authenticates one of several workers sharing a sidecar", Args: noArgs,
		Long: "Prints a random token and its SHA-256 hash. Use it when several workers share one sidecar. Set the\n" +
			"token as the password in the worker's CouchDB and RabbitMQ URLs, and add the hash to the worker's\n" +
			"entry in FENCERIDER_WORKERS_FILE.\n\n" +
			"See docs/security.md#several-workers-behind-one-sidecar.",
		Example: "  fencerider worker-token",
		RunE: func(cmd *cobra.Command, _ []string) error {
			raw := make([]byte, tokenBytes)
			_, _ = rand.Read(raw) // crypto/rand.Read never returns an error.
			token := hex.EncodeToString(raw)
			sum := sha256.Sum256([]byte(token))
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "token:        %s\ntoken_sha256: %s\n", token, hex.EncodeToString(sum[:]))
			return err
		},
	}
}
