package compare

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// mailsPerRun is the number of mails of a run that succeeds: one at its start, and one after its write.
const mailsPerRun = 2

// lostDirectly reports whether a fault has left a job with neither a result nor a dead letter on the direct side.
func lostDirectly(j *job, direct tally) bool {
	return j.failures == 0 && len(direct.results) == 0 && direct.deadLetters == 0
}

// rejectedInOutage reports whether an outage of CouchDB has made a healthy job a dead letter on the direct side.
func rejectedInOutage(j *job, direct tally) bool {
	return j.wave.fault == couchDown && j.failures == 0 && direct.deadLetters > 0
}

// extraAttempts returns how many more runs than directly a job may have.
func extraAttempts(j *job, direct, fenced tally) int {
	revoked := j.wave.fault == revocation && j.struck
	if revoked || fenced.longOutage || lostDirectly(j, direct) || rejectedInOutage(j, direct) {
		return 1
	}
	return 0
}

// differences names the counts of a job that the sidecars have changed by more than they may.
func (s *scenario) differences(j *job, direct, fenced tally) (problems []string) {
	within := func(name string, got, least, most int) {
		if got < least || got > most {
			problems = append(problems, fmt.Sprintf("%v, %s: %d %s, want %d to %d", j, j.wave.fault, got, name, least, most))
		}
	}
	if undisturbed := j.wave.fault == noFault || j.wave.fault == burst; undisturbed && fenced.redelivered && !direct.redelivered {
		problems = append(problems, fmt.Sprintf("%v, %s: its first run has the flag redelivered", j, j.wave.fault))
	}
	extra := extraAttempts(j, direct, fenced)
	within("runs", fenced.runs, direct.runs, direct.runs+extra)
	deadLetters := direct.deadLetters
	if rejectedInOutage(j, direct) {
		deadLetters = 0
	}
	within("dead letters", fenced.deadLetters, deadLetters, deadLetters)
	if j.wave.fault == brokerDown && j.struck {
		// The first run has lost its job. Directly it may store a result all the same, and a sidecar may refuse that one. A
		// message whose confirm was cut off may arrive twice.
		within("mails", fenced.mails, direct.runs+1, direct.runs*mailsPerRun)
		within("runs with a result", len(slices.Compact(slices.Sorted(slices.Values(fenced.results)))), 1, direct.runs)
		if s.namesLease && !slices.IsSorted(firstArrivals(fenced.results)) {
			problems = append(problems, fmt.Sprintf("%v: a stale attempt names its lease, and stores its result behind a later run's", j))
		}
		return problems
	}
	// Only a run that took place adds mails and a result.
	extra = min(extra, max(0, fenced.runs-direct.runs))
	results := len(direct.results)
	if lostDirectly(j, direct) && s.afterError == acknowledges || rejectedInOutage(j, direct) {
		results = 1
	}
	within("mails", fenced.mails, direct.mails, direct.mails+extra*mailsPerRun)
	within("results", len(fenced.results), results, max(results, len(direct.results)+extra))
	if j.wave.fault == revocation && j.struck && j.wave.at == beforeWrite && slices.Contains(fenced.results, 1) {
		problems = append(problems, fmt.Sprintf("%v: the revoked run has stored its result", j))
	}
	return problems
}

// firstArrivals returns the runs in the order of their results, without late duplicates.
func firstArrivals(results []int) (runs []int) {
	for _, run := range results {
		if !slices.Contains(runs, run) {
			runs = append(runs, run)
		}
	}
	return runs
}

// orderViolations names the runs that start behind a job of their target that was delivered later.
func (s *scenario) orderViolations(o outcome) (problems []string) {
	deliveries := map[int][]delivery{}
	for _, d := range o.deliveries {
		deliveries[d.job] = append(deliveries[d.job], d)
	}
	keepsPlace := func(j *job) bool {
		interrupted := j.wave.fault == brokerDown || j.wave.fault == crash || j.wave.fault == revocation || o.tallies[j].longOutage
		requeuedByWorker := s.afterError == requeues && s.consumers() == 1 && !interrupted
		return len(deliveries[j.number]) == 1 || requeuedByWorker
	}
	for i, late := range o.starts {
		for _, early := range o.starts[:i] {
			if late == early || late.target != early.target || !keepsPlace(late) {
				continue
			}
			if o.racedWithCancel(late) || o.racedWithCancel(early) {
				continue
			}
			a, b := deliveries[late.number][0], deliveries[early.number][0]
			if a.to == b.to && a.tag < b.tag || b.at.Sub(a.at) >= orderGap {
				problems = append(problems, fmt.Sprintf("%v, %s: it starts after job %d, which was delivered later", late, late.wave.fault, early.number))
			}
		}
	}
	return problems
}

// overtaken names the runs at a single active consumer that start behind a job of their target that was published later.
func (s *scenario) overtaken(o outcome) (problems []string) {
	if !s.singleActive {
		return nil
	}
	latest := map[string]int{}
	for _, j := range slices.DeleteFunc(slices.Clone(o.starts), o.racedWithCancel) {
		if j.number < latest[j.target] && !o.tallies[j].longOutage {
			problems = append(problems, fmt.Sprintf("%v, %s: it starts after job %d, which was published later", j, j.wave.fault, latest[j.target]))
		}
		latest[j.target] = max(latest[j.target], j.number)
	}
	return problems
}

func TestOvertakenJobIsFound(t *testing.T) {
	w, sc := &wave{fault: burst}, &scenario{singleActive: true}
	first, second, other := &job{number: 0, target: "a", wave: w}, &job{number: 1, target: "a", wave: w}, &job{number: 2, target: "b", wave: w}

	assert.Empty(t, sc.overtaken(outcome{starts: []*job{other, first, first, second}}))
	assert.Len(t, sc.overtaken(outcome{starts: []*job{second, other, first}}), 1)
}

func TestEachDifferenceIsFoundAndEachAllowanceIsNarrow(t *testing.T) {
	counts := func(runs, mails, deadLetters int, results ...int) tally {
		return tally{runs: runs, mails: mails, stored: stored{results, deadLetters}}
	}
	once, rerun, lost, rejected := counts(1, 2, 0, 1), counts(2, 3, 0, 2), counts(1, 1, 0), counts(1, 1, 1)
	flagged := once
	flagged.redelivered = true
	for name, c := range map[string]struct {
		fault          faultKind
		follower       bool
		direct, fenced tally
		want           string
	}{
		"equal counts":                        {noFault, false, once, once, ""},
		"a rerun after a restart":             {storeRestart, false, once, rerun, "2 runs"},
		"a healthy job that was returned":     {burst, true, once, flagged, "the flag redelivered"},
		"a job that a deploy has returned":    {deploy, true, once, flagged, ""},
		"a missing result":                    {noFault, false, once, counts(1, 2, 0), "0 results"},
		"a result that arrives twice":         {brokerSlow, false, once, counts(1, 2, 0, 1, 1), "2 results"},
		"a missing mail":                      {couchSlow, false, once, counts(1, 1, 0, 1), "1 mails"},
		"a rejection that is overruled":       {couchSlow, false, rejected, rerun, "0 dead letters"},
		"a rerun after a rejection in outage": {couchDown, false, rejected, rerun, ""},
		"a rejection in outage that stands":   {couchDown, false, rejected, rejected, "1 dead letters"},
		"a rerun after a revocation":          {revocation, false, once, rerun, ""},
		"a rerun beside a revocation":         {revocation, true, once, rerun, "2 runs"},
		"a stale write":                       {revocation, false, once, counts(2, 4, 0, 1, 2), "the revoked run"},
		"a rerun after a long outage":         {storeOutage, true, once, rerun, ""},
		"two reruns after a long outage":      {storeOutage, false, once, counts(3, 4, 0, 3), "3 runs"},
		"a lost job that is saved":            {couchDown, false, lost, rerun, ""},
		"a lost job that is not saved":        {couchDown, false, lost, lost, "0 results"},
		"a lost job that runs in the outage":  {couchDown, false, lost, counts(3, 4, 0, 3), "3 runs"},
		"a refused write of a redelivery":     {brokerDown, false, counts(2, 4, 0, 1, 2), rerun, ""},
		"a stale attempt's late result":       {brokerDown, false, rerun, counts(2, 4, 0, 2, 1), "names its lease"},
		"a redelivery that stores no results": {brokerDown, false, rerun, counts(2, 3, 0), "0 runs with a result"},
	} {
		j := &job{wave: &wave{fault: c.fault, at: beforeWrite}, struck: !c.follower}
		c.fenced.longOutage = j.wave.outlastsWait(0)
		problems := (&scenario{afterError: acknowledges, namesLease: true}).differences(j, c.direct, c.fenced)
		if c.want == "" {
			assert.Empty(t, problems, name)
		} else {
			assert.Contains(t, fmt.Sprint(problems), c.want, name)
		}
	}
}

func TestOrderViolationIsDetected(t *testing.T) {
	w := &wave{fault: noFault}
	first, second := &job{number: 0, target: "a", wave: w}, &job{number: 1, target: "a", wave: w}
	deliver := func(j *job, connection int, tag uint64, after time.Duration) delivery {
		return delivery{job: j.number, to: consumerID{connection, 1}, tag: tag, at: time.Time{}.Add(after)}
	}
	oneChannel := []delivery{deliver(first, 1, 1, 0), deliver(second, 1, 2, 0)}
	again := slices.Concat(oneChannel, []delivery{deliver(first, 1, 3, 0)})
	for name, c := range map[string]struct {
		afterError handling
		deliveries []delivery
		starts     []*job
		want       int
	}{
		"a rerun in its place":               {rejects, oneChannel, []*job{first, first, second}, 0},
		"a rerun behind the next job":        {rejects, oneChannel, []*job{first, second, first}, 1},
		"neighbours at two consumers":        {rejects, []delivery{deliver(first, 1, 1, 0), deliver(second, 2, 2, 0)}, []*job{second, first}, 0},
		"a later job at another consumer":    {rejects, []delivery{deliver(first, 1, 1, 0), deliver(second, 2, 1, orderGap)}, []*job{second, first}, 1},
		"a retry behind the next job":        {retries, again, []*job{first, second, first}, 0},
		"a requeued job behind the next one": {requeues, again, []*job{first, second, first}, 1},
	} {
		sc := &scenario{afterError: c.afterError, replicas: 1, connections: 1, channels: 1}
		assert.Len(t, sc.orderViolations(outcome{starts: c.starts, deliveries: c.deliveries}), c.want, name)
	}
}
