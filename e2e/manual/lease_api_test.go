package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestLeaseAPIOverTCPRunsAsPrinted(t *testing.T) {
	t.Parallel()
	const page = "docs/api-keys.md"
	x, authority, address := newTerminal(t), leasetest.NewAuthority(t), harness.FreeAddr(t)
	certificate := authority.Issue("api")
	filledIn := strings.NewReplacer("0.0.0.0:7443", address, "host:7443", address, "/run/secrets/key", x.dir+"/key",
		"CERT_FILE=...", "CERT_FILE="+certificate.CertFile, "KEY_FILE=...", "KEY_FILE="+certificate.KeyFile)
	x.env = append(x.env, "SSL_CERT_FILE="+authority.File, "FENCERIDER_TTL_DEFAULT=5m", "FENCERIDER_DEADLINE_DEFAULT=1m")
	x.start(x.production() + "echo >>fencerider.env\n" + x.commandsUnder(page, "The operator's API key")).expectSlowExit(0)
	steps := x.codeBlocks(page, "The lease API over TCP")

	x.runSidecar("touch key; chmod 600 key; exec >key\n" + filledIn.Replace(steps[0]))
	x.start(filledIn.Replace(steps[1])).expectSlowExit(0)

	x.start("fencerider lease list --env-file fencerider.env --tenant tenant-main --program program-a --json").expectSlowExit(0, `"target_id":"t1"`, `"state":"active"`)
}

// leaseID returns the first id of a lease in a command's output.
func (x *terminal) leaseID(output string) string {
	x.T.Helper()
	id := regexp.MustCompile(`lease_[\w.-]{16,}`).FindString(output)
	require.NotEmpty(x.T, id, output)
	return id
}

func TestToolRunsAsPrintedUntilItsLeaseIsReleasedAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.write("bin/nmap", "#!/bin/sh\necho scans $1\nexec sleep infinity\n")
	x.start(x.production() + "chmod +x bin/nmap").expectSlowExit(0)
	steps := x.codeBlocks("docs/without-a-queue.md", "Try it")
	x.runSidecar(steps[1])
	lines := strings.SplitAfter(strings.TrimSpace(steps[2]), "\n")
	require.Len(t, lines, 3)
	client, acquire, release := lines[0], lines[1], lines[2]
	lease := x.leaseID(x.start(client + acquire).expectSlowExit(0))

	worker := "export FENCERIDER_EVENTS_SOCKET=$PWD/run/events.sock; host=target-2 lease=" + lease + "\n"
	tool := x.start(worker + x.commandsUnder("docs/libraries.md", "Other languages"))
	tool.waitForOutput("scans target-2")
	assert.Empty(t, tool.ended, "the tool runs while its lease is held")

	x.start(client+strings.Replace(release, "lease_...", lease, 1)).expectSlowExit(0, `"released"`)

	tool.expectExit(5)
}
