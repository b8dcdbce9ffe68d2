package traffic

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// savedVersion is the format of saved samples. The names of the fields below are part of it.
const savedVersion = 1

// saved is the samples of a recorder in JSON. Jobs are referred to by their numbers.
type saved struct {
	Version   int
	Identity  leaseclient.Identity
	Stamp     []string
	Jobs      map[int]savedJob
	Queues    map[string]savedQueue
	Usages    map[string]savedUsage
	Writes    []savedDestination
	Endpoints map[string][]policy.Endpoint
	Nestings  [][2]int
	Topics    []savedTopic

	Calls, Parallel, Celery, Subtasks, Full, Thinned bool
}

type (
	savedJob struct {
		Queue                          string
		Fields                         fields
		Kind, MessageID, CorrelationID value
		Encoding                       encoding
		AutoAck, Celery, Transacted    bool
	}
	savedQueue struct {
		Jobs  []int
		Seen  int
		Shape value
	}
	savedUsage struct {
		Prefetch, MostInHand, Batch                                 int
		Alone, Copied, Forwarded, Replied, Inbox, OwnCalls, AutoAck bool
	}
	savedDestination struct {
		Couch     bool
		Name, Key string
		Writes    []savedWrite
	}
	savedWrite struct {
		Fields      fields
		Links       []savedLink
		Hand        []int
		Bulk        int
		ID, Prefix  string
		PrefixValue value
		Transacted  bool
	}
	savedTopic struct {
		Queue, Source, Through string
		Late                   bool
	}
	savedLink struct {
		Job      int
		From, To string
		Late     bool `json:",omitempty"`
	}
)

// Save returns the samples for [SuggestFrom]. The key of their hashes is not saved.
func (r *Recorder) Save() ([]byte, error) {
	s := r.snapshot()
	f := saved{
		Version: savedVersion, Identity: s.identity, Stamp: s.stamp, Endpoints: s.endpoints,
		Jobs: map[int]savedJob{}, Queues: map[string]savedQueue{}, Usages: map[string]savedUsage{},
		Calls: s.calls, Parallel: s.parallel, Celery: s.celery, Subtasks: s.subtasks, Full: s.full, Thinned: s.thinned,
	}
	number := func(j *job) int {
		f.Jobs[j.number] = savedJob{j.Queue, j.fields, j.kind, j.messageID, j.correlationID, j.encoding, j.AutoAck, j.celery, j.transacted}
		return j.number
	}
	for name, q := range s.queues {
		f.Queues[name] = savedQueue{convert(q.items, number), q.seen, q.shape}
	}
	for name, u := range s.usages {
		f.Usages[name] = savedUsage{u.prefetch, u.mostInHand, u.batch, u.alone, u.copied, u.forwarded, u.replied, u.inbox, u.ownCalls, u.autoAck}
	}
	for to, writes := range s.writes {
		f.Writes = append(f.Writes, savedDestination{to.couch, to.name, to.key, convert(writes.items, func(w *write) savedWrite {
			links := convert(w.links, func(l link) savedLink { return savedLink{number(l.job), l.from, l.to, l.late} })
			return savedWrite{w.fields, links, convert(w.hand, number), w.bulk, w.id.whole, w.id.prefix, w.id.prefixValue, w.transacted}
		})})
	}
	f.Nestings = convert(s.nestings, func(n nesting) [2]int { return [2]int{number(n.outer), number(n.inner)} })
	f.Topics = convert(s.topics, func(t topic) savedTopic { return savedTopic{t.of.queue, t.of.source, t.through, t.late} })
	return json.Marshal(f)
}

// SuggestFrom is [Recorder.Suggest] for the samples that a recorder has saved.
func SuggestFrom(samples []byte, keys ...Key) (string, error) {
	var f saved
	if err := json.Unmarshal(samples, &f); err != nil {
		return "", err
	}
	if f.Version != savedVersion {
		return "", fmt.Errorf("the samples have format %d, and this version reads format %d", f.Version, savedVersion)
	}
	s := &suggestion{
		identity: f.Identity, stamp: f.Stamp, endpoints: f.Endpoints,
		queues: map[string]sampled[job]{}, usages: map[string]usage{}, writes: map[destination]sampled[write]{},
		calls: f.Calls, parallel: f.Parallel, celery: f.Celery, subtasks: f.Subtasks, full: f.Full, thinned: f.Thinned,
	}
	jobs, complete := map[int]*job{}, true
	for n, j := range f.Jobs {
		complete = complete && len(f.Queues[j.Queue].Jobs) > 0
		jobs[n] = &job{
			Consumer: Consumer{Queue: j.Queue, AutoAck: j.AutoAck}, fields: j.Fields, kind: j.Kind, messageID: j.MessageID,
			correlationID: j.CorrelationID, encoding: j.Encoding, celery: j.Celery, transacted: j.Transacted,
		}
	}
	jobOf := func(n int) *job {
		complete = complete && jobs[n] != nil
		return jobs[n]
	}
	for name, q := range f.Queues {
		s.queues[name] = sampled[job]{convert(q.Jobs, jobOf), q.Seen, q.Shape}
	}
	for name, u := range f.Usages {
		s.usages[name] = usage{u.Prefetch, u.MostInHand, u.Batch, u.Alone, u.Copied, u.Forwarded, u.Replied, u.Inbox, u.OwnCalls, u.AutoAck}
	}
	for _, to := range f.Writes {
		complete = complete && len(to.Writes) > 0
		s.writes[destination{to.Couch, to.Name, to.Key}] = sampled[write]{items: convert(to.Writes, func(w savedWrite) *write {
			return &write{
				fields: w.Fields, links: convert(w.Links, func(l savedLink) link { return link{jobOf(l.Job), l.From, l.To, l.Late} }),
				hand: convert(w.Hand, jobOf), bulk: w.Bulk, id: idPatterns{w.ID, w.Prefix, w.PrefixValue}, transacted: w.Transacted,
			}
		})}
	}
	s.nestings = convert(f.Nestings, func(n [2]int) nesting { return nesting{jobOf(n[0]), jobOf(n[1])} })
	s.topics = convert(f.Topics, func(t savedTopic) topic { return topic{origin{t.Queue, t.Source}, t.Late, t.Through} })
	if !complete {
		return "", errors.New("the samples are incomplete")
	}
	return s.suggest(keys), nil
}

func convert[A, B any](from []A, one func(A) B) []B {
	to := make([]B, len(from))
	for i, a := range from {
		to[i] = one(a)
	}
	return to
}
