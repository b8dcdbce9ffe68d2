package starintel

import (
	"log"
	"os"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestMain also is the program of the servers and the actors, which find their role in the environment.
func TestMain(m *testing.M) {
	if role := os.Getenv(roleVariable); role != "" {
		if err := runRole(role); err != nil {
			log.Fatal(err)
		}
		return
	}
	os.Exit(harness.Main(m))
}
