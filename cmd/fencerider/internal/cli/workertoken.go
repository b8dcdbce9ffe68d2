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
		Use: "worker-token", Short: "Create a token for one of several workers", Args: noArgs,
		Long: "Prints a token and its hash. The worker uses the token as the password in its URLs, and the file\n" +
			"FENCERIDER_WORKERS_FILE has the hash.",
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
