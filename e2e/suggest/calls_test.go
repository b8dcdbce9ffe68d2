package suggest

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// After an early acknowledgement the next job of the target waits in the worker, with its lease. Neither the request of
// the running job nor its reply may need that lease.
func TestJobCallsAfterItsAcknowledgement(t *testing.T) {
	for _, call := range []callKind{sameDoc, secondQueue} {
		for _, namedReplies := range []bool{false, true} {
			for _, burst := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s, named replies %t, burst %t", call, namedReplies, burst), func(t *testing.T) {
					t.Parallel()
					a := &application{
						consuming: earlyAck, call: call, namedReplies: namedReplies, burst: burst,
						ids: wordIDs, envelope: flat, naming: byTarget, names: fixedNames,
						common: noCommon, followUp: noFollowUp, event: noEvent,
						replicas: 1, namesKey: true,
						twoKinds: true, // the key of the second kind is a field of the replies, too
					}
					a.addJobs(rand.New(rand.NewPCG(1, 1)))
					checkApplication(t, a)
				})
			}
		}
	}
}
