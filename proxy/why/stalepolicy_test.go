package why

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/proxy/roster"
)

func TestStalePolicyWarningNeedsReplacedPolicyAndSharedQueue(t *testing.T) {
	sidecar := func(name, policy, queue string) roster.Sidecar {
		s := roster.Sidecar{About: roster.About{Instance: name, Host: name, Policy: policy}, Running: true}
		if queue != "" {
			s.Queues = []roster.Queue{{Name: queue}}
		}
		return s
	}
	list := roster.List{Sidecars: []roster.Sidecar{
		sidecar("itself", "old", "jobs"),
		sidecar("behind", "old", "jobs"),
		sidecar("idle", "oldest", ""),
		sidecar("reloaded", "new", "jobs"),
		sidecar("on-purpose", "other", "jobs"),
		sidecar("other-queue", "old", "mails"),
	}}

	warnings := StalePolicyWarnings(list, Reload{Instance: "itself", Replaced: []string{"oldest", "old"}, Queues: []string{"jobs"}})

	assert.Equal(t, []string{
		"2 other sidecars still run the previous policy: behind (pid 0), idle (pid 0); run `fencerider reload` on each of them",
	}, warnings)
}
