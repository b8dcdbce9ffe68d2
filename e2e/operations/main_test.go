package operations

import (
	"os"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }
