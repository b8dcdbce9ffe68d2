package manual

import (
	"strings"
	"testing"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const pageOfPileUps = "docs/debouncing.md"

func TestJobsThatPileUpAreSkippedAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)

	run := x.start(x.addresses() + x.codeBlocks(pageOfPileUps, "Try it")[0])

	leasetest.Eventually(t, "99 jobs are skipped", func() bool { return strings.Count(run.out.String(), "skipped order-70") == 99 })
	x.checkStamped("index:order-70", `"_rev":"1-`)
	x.checkStamped("index:order-70", `["two","red","chairs"]`)
}
