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
	// defaultMemory is how much memory a sidecar assumes it can use if no limit is set. The Helm
	// chart gives the sidecar the same amount.
	defaultMemory = 512 << 20
	// connectionMemory is added to defaultMemory for each AMQP connection that the settings allow
	// beyond defaultConnections.
	connectionMemory, defaultConnections = 512 << 10, 1000
	// minBudget is the smallest memory budget for writes. It is enough for a few small concurrent
	// writes.
	minBudget = 8 << 20
	// rabbit4MaxMessage is the largest message body that RabbitMQ 4 accepts by default.
	// propertiesAllowance is extra space for a message's properties, and is larger than any
	// properties frame.
	rabbit4MaxMessage, propertiesAllowance = 16 << 20, 256 << 10
	// rabbit3MaxMessage is the largest message that RabbitMQ 3 accepts by default.
	// rabbitMessageCeiling is the largest that any version can be configured to accept.
	rabbit3MaxMessage, rabbitMessageCeiling = 128 << 20, 512 << 20
	// minBodyLimit is the floor for the default size limit on request bodies. It exceeds the
	// largest document that CouchDB accepts by default.
	minBodyLimit = 8 << 20
)

// memoryLimit returns how many bytes of memory the sidecar may use. cgroup is the cgroup's memory
// limit and goLimit is GOMEMLIMIT; zero means unlimited for both. withWorker is true if the worker
// runs as the sidecar's child, in which case the two share the cgroup's memory.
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

// openBudget creates the memory budget for in-flight writes, and gives it half of the sidecar's
// memory. The other half is left for connections and uncollected garbage. It also sets the Go
// runtime's memory limit; the returned function restores the previous limit.
func openBudget(c *config.Config, withWorker bool) (*budget.Budget, func()) {
	cgroup, err := memlimit.FromCgroup()
	if err != nil || cgroup > math.MaxInt64/2 {
		cgroup = 0 // The process has no cgroup memory limit.
	}
	before := debug.SetMemoryLimit(-1)
	goLimit := before % math.MaxInt64 // Maps MaxInt64, Go's value for "no limit", to zero.
	memory := memoryLimit(int64(cgroup), goLimit, c.AMQPMaxConnections, withWorker)
	// Go's memory limit counts the heap ballast, which uses no physical memory, so the ballast is
	// added. The limit doesn't count the binary's own pages, so some headroom is left for them.
	debug.SetMemoryLimit(min(before, max(memory, 2*minBudget)/4*3+ballastBytes))
	return budget.New(max(memory/2, minBudget)), func() { debug.SetMemoryLimit(before) }
}

// sizeLimits holds the maximum sizes, in bytes, of a single CouchDB request body or AMQP message.
type sizeLimits struct {
	body                   int64
	message, fencedMessage int
}

// sizeLimitsOf returns the size limits for writes. A limit that isn't configured explicitly
// defaults to the server's own limit, but is lowered if a write of that size wouldn't fit in the
// memory budget.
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
		// In observe mode a message isn't copied into the commit log, so the sidecar holds only two
		// copies of it and can allow larger messages.
		s.message = int(min(max(budget/2, rabbit3MaxMessage), rabbitMessageCeiling))
	}
	return s
}
