package jobs_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

func TestWriteIsMissingUntilItsJobRepeatsOrReplacesIt(t *testing.T) {
	own, other := []leaseclient.Identity{identity("a")}, []leaseclient.Identity{identity("b")}
	const denied, tooLarge = leaseclient.CodePolicyDenied, leaseclient.CodeTooLarge
	for name, c := range map[string]struct {
		document string
		code     leaseclient.Code
		then     jobs.AcceptedWrite
		missing  bool
	}{
		"the same write":                {"db/a/", denied, jobs.AcceptedWrite{Key: "refused"}, false},
		"a corrected document":          {"db/a/", denied, jobs.AcceptedWrite{Key: "next", Document: "db/a/", JobKeys: own}, false},
		"another job's document":        {"db/a/", denied, jobs.AcceptedWrite{Key: "next", Document: "db/a/", JobKeys: other}, true},
		"another document":              {"db/a/", tooLarge, jobs.AcceptedWrite{Key: "next", Document: "db/b/", JobKeys: own}, true},
		"another generated ID":          {"db/", denied, jobs.AcceptedWrite{Key: "next", Document: "db/", JobKeys: own}, true},
		"a smaller message":             {"", tooLarge, jobs.AcceptedWrite{Key: "next", JobKeys: own}, false},
		"a message after a denied one":  {"", denied, jobs.AcceptedWrite{Key: "next", JobKeys: own}, true},
		"a message after a large write": {"db/a/", tooLarge, jobs.AcceptedWrite{Key: "next", JobKeys: own}, true},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			missing := new(jobs.MissingWrites)
			s.timeToLease(s.addWith("a", func(r *jobs.Request) { r.Missing = missing }))

			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, Key: "refused", Identity: own[0], Document: c.document, Code: c.code})
			s.table.WriteAccepted(func() jobs.AcceptedWrite { return c.then })

			assert.Equal(t, c.missing, missing.Any())
		})
	}
}
