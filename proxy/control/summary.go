package control

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// MaxListedWaiting is the maximum number of waiting jobs, and of awaited keys, in a response
	// from /v1/status.
	MaxListedWaiting = 2000
	// maxBacklogs is the maximum length of [Status.Backlogs].
	maxBacklogs = 20
)

// Backlog summarizes the jobs of one key and queue that are waiting in a sidecar.
type Backlog struct {
	Identity leaseclient.Identity `json:"lock_identity"`
	Queue    string               `json:"queue"`
	Jobs     int                  `json:"jobs"`
	// AgeMS is the longest wait of any of the jobs, and Detail says why the first job is waiting.
	AgeMS  int64  `json:"age_ms"`
	Detail string `json:"detail,omitempty"`
}

// Summarize sums up the waiting jobs by key, and then limits the lists of waiting jobs and awaited
// keys to [MaxListedWaiting] entries. Every job that has a lease stays listed.
func (s *Status) Summarize() {
	type id struct {
		lock  leaseclient.Identity
		queue string
	}
	// There can be tens of thousands of keys, so avoid copying their identities.
	type sum struct {
		first *jobs.Status
		jobs  int
		ageMS int64
	}
	all, indexes := make([]sum, 0, len(s.Jobs)), make(map[id]int, len(s.Jobs))
	for n := range s.Jobs {
		j := &s.Jobs[n]
		if j.State != jobs.Waiting {
			continue
		}
		i, known := indexes[id{j.Identity, j.Queue}]
		if !known {
			i, all = len(all), append(all, sum{first: j})
			indexes[id{j.Identity, j.Queue}] = i
		}
		all[i].jobs++
		all[i].ageMS = max(all[i].ageMS, j.AgeMS)
	}
	slices.SortStableFunc(all, func(a, b sum) int { return cmp.Or(cmp.Compare(b.jobs, a.jobs), cmp.Compare(b.ageMS, a.ageMS)) })
	for _, b := range all[:min(len(all), maxBacklogs)] {
		s.Backlogs = append(s.Backlogs, Backlog{Identity: b.first.Identity, Queue: b.first.Queue, Jobs: b.jobs, AgeMS: b.ageMS, Detail: b.first.Detail})
	}
	s.OmittedBacklogs = len(all) - len(s.Backlogs)
	s.LimitWaiting(MaxListedWaiting)
}

// LimitWaiting keeps only the first n waiting jobs and the first n awaited keys, and counts the rest
// as omitted.
func (s *Status) LimitWaiting(n int) {
	// Waiting jobs come last in the list.
	if first := slices.IndexFunc(s.Jobs, func(j jobs.Status) bool { return j.State == jobs.Waiting }); first >= 0 && len(s.Jobs) > first+n {
		s.OmittedJobs += len(s.Jobs) - first - n
		s.Jobs = s.Jobs[:first+n]
	}
	if len(s.Waits) > n {
		s.OmittedWaits += len(s.Waits) - n
		s.Waits = s.Waits[:n]
	}
}
