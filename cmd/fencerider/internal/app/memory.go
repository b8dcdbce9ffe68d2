package app

import (
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/rabbit"
)

const (
	// defaultMemory is the memory of a sidecar that has no limit. The chart gives it as much.
	defaultMemory = 512 << 20
	// connectionMemory is added to that for each connection that the settings allow beyond defaultConnections.
	connectionMemory, defaultConnections = 512 << 10, 1000
	// minBudget lets a few small writes run side by side.
	minBudget = 8 << 20
	// rabbit4MaxMessage is the largest body that RabbitMQ 4 accepts by default. propertiesAllowance is larger than any frame of
	// properties.
	rabbit4MaxMessage, propertiesAllowance = 16 << 20, 256 << 10
	// RabbitMQ 3 takes messages of rabbit3MaxMessage bytes by default, and no version takes more than rabbitMessageCeiling.
	rabbit3MaxMessage, rabbitMessageCeiling = 128 << 20, 512 << 20
	// minBodyLimit is more than the largest document that CouchDB takes by default.
	minBodyLimit = 8 << 20
)

// memoryLimit returns how much memory the sidecar may use. cgroup is the limit of its cgroup, and goLimit is GOMEMLIMIT; zero
// means no limit. A worker that is the sidecar's child shares the cgroup.
func memoryLimit(cgroup, goLimit int64, connections int, withWorker bool) int64 {
	usual := defaultMemory + connectionMemory*int64(max(0, connections-defaultConnections))
	switch {
	case goLimit > 0 && (cgroup == 0 || goLimit < cgroup):
		return goLimit
	case cgroup == 0:
		return usual
	case withWorker:
		return min(cgroup/2, usual)
	}
	return cgroup
}

// openBudget gives half of the sidecar's memory to the budget. The other half is for connections and garbage. It also sets
// Go's memory limit, and the returned function restores the previous limit.
func openBudget(c *config.Config, withWorker bool) (*budget.Budget, func()) {
	cgroup, err := memlimit.FromCgroup()
	if err != nil || cgroup > math.MaxInt64/2 {
		cgroup = 0 // no cgroup limits this process
	}
	before := debug.SetMemoryLimit(-1)
	goLimit := before % math.MaxInt64 // Go's value for no limit becomes zero
	memory := memoryLimit(int64(cgroup), goLimit, c.AMQPMaxConnections, withWorker)
	// Go's limit includes the heap's ballast, which takes no memory. It does not include the pages of the binary.
	debug.SetMemoryLimit(min(before, max(memory, 2*minBudget)/4*3+ballastBytes))
	return budget.New(max(memory/2, minBudget)), func() { debug.SetMemoryLimit(before) }
}

// sizeLimits are the limits of single writes.
type sizeLimits struct {
	body                   int64
	message, fencedMessage int
}

// sizeLimitsOf returns the size limits of writes. A limit that is not set equals the server's own limit, if the budget has room for
// such a write.
func sizeLimitsOf(c *config.Config, budget int64) sizeLimits {
	s := sizeLimits{body: c.CouchMaxBody, message: c.AMQPMaxMessage, fencedMessage: c.EffectMax}
	if !c.IsSet("COUCH_MAX_BODY_BYTES") {
		s.body = min(s.body, max(budget/couch.BodyCopies, minBodyLimit))
	}
	if !c.IsSet("EFFECT_MAX_BYTES") {
		fits := min(rabbit4MaxMessage+propertiesAllowance, budget/rabbit.MessageCopies+propertiesAllowance, c.LogMaxBytes/2)
		s.fencedMessage = max(s.fencedMessage, int(fits))
	}
	if c.Mode == "observe" {
		// An observed message has no effect, so it is held twice.
		s.message = int(min(max(budget/2, rabbit3MaxMessage), rabbitMessageCeiling))
	}
	return s
}
