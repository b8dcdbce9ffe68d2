package traffic

import (
	"cmp"
	"container/list"
	"encoding/json"
	"hash/maphash"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// Bounds of a recorder.
const (
	// maxNames bounds the queues, the databases with endpoints, and the destinations of writes.
	maxNames = 200
	// maxKeys bounds the routing keys of one exchange. Further ones share the pattern "#".
	maxKeys = 24
	// maxInHand bounds the jobs in hand that writes are compared with, and maxFinished the finished ones.
	maxInHand, maxFinished = 4096, 256
	// handSample is how many jobs in hand a write remembers.
	handSample = 8
	// maxLinks bounds the links of one write.
	maxLinks = 4 * maxFields
)

// Consumer is how a worker takes the messages of a queue.
type Consumer struct {
	Queue   string
	AutoAck bool
	// NoPrefetch is set if the worker has set no prefetch.
	NoPrefetch bool
}

// origin is a source in the jobs of a queue.
type origin struct{ queue, source string }

// holders are the jobs that have one value at one origin.
type holders struct {
	latest           *job
	inHand, finished int
}

// destination is a database, or an exchange with a pattern of routing keys.
type destination struct {
	couch     bool
	name, key string
}

// designDocuments is the key of the destination that design documents have.
const designDocuments = "_design/*"

// Options configure a [Recorder]. All of them are optional.
type Options struct {
	// Policy has the defaults and the place of stamps that suggestions keep.
	Policy *policy.Policy
	// Identity has the components that the user has set. They override the defaults of Policy.
	Identity leaseclient.Identity
}

// Recorder keeps samples of traffic. It is safe for concurrent use.
type Recorder struct {
	opts Options
	seed maphash.Seed

	mu        sync.Mutex
	queues    map[string]*samples[job]
	usages    map[string]usage
	writes    map[destination]*samples[write]
	endpoints map[string][]policy.Endpoint
	index     map[value]map[origin]*holders
	hand      list.List
	finished  []*job
	calls     calls
	// knownIDs has the ids and the prefixes of ids that were written.
	knownIDs map[value]bool
	// deliveries, epoch and bulks count the jobs, their ends, and the requests with several documents.
	deliveries, epoch, bulks int
	// channels counts the open channels that take jobs. parallel is set once there were several.
	channels int
	parallel bool
	// unread counts the jobs in hand beyond maxInHand or maxIndexed.
	unread int
	// indexed is the bytes of the jobs in the index, and unweighed those of the samples since the last weighing.
	indexed, unweighed int
	// thinned is set once samples were dropped for their size.
	thinned bool
	// celery is set once a message of Celery was seen, subtasks once a task has sent another, and full once a name was left out.
	celery, subtasks, full bool
}

// NewRecorder returns an empty recorder.
func NewRecorder(o Options) *Recorder {
	return &Recorder{
		opts: o, seed: maphash.MakeSeed(), queues: map[string]*samples[job]{}, usages: map[string]usage{},
		writes: map[destination]*samples[write]{}, endpoints: map[string][]policy.Endpoint{}, index: map[value]map[origin]*holders{},
		calls: calls{open: map[value]*call{}, topics: map[topic]bool{}}, knownIDs: map[value]bool{},
	}
}

// valueOf gives two texts the same value if they are the same target.
func (r *Recorder) valueOf(text string) value {
	if text == "" {
		return 0
	}
	v := value(maphash.String(r.seed, leaseclient.ComponentOf(text))) << 1
	if len(text) <= 3 && integer.MatchString(text) {
		v |= 1
	}
	return v
}

// hash replaces texts by their values. The shape depends on the sources alone.
func (r *Recorder) hash(t texts) (f fields, shape value) {
	f = make(fields, len(t))
	for source, text := range t {
		f[source] = r.valueOf(text)
		if !strings.HasPrefix(source, idPart) {
			shape ^= value(maphash.String(r.seed, source))
		}
	}
	return f, shape
}

// CeleryControl reports whether a queue or an exchange is one of Celery's events and control messages.
func CeleryControl(name string) bool {
	return strings.HasSuffix(name, ".pidbox") || name == "celeryev" || strings.HasPrefix(name, "celeryev.")
}

// Job records a delivery. The caller calls done once, when the job is no longer in hand.
func (r *Recorder) Job(from Consumer, m Message) (done func()) {
	t := m.texts()
	t.add("queue", from.Queue)
	values, shape := r.hash(t)
	j := &job{
		Consumer: from, fields: values, messageID: r.valueOf(m.MessageID), correlationID: r.valueOf(m.CorrelationID),
		celery: m.celeryTask(), encoding: m.encoding(), transacted: m.Transacted, bytes: values.bytes(), kind: shape,
	}
	if j.celery {
		j.kind ^= r.valueOf(m.Headers["task"])
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.celery = r.celery || j.celery
	if r.followCall(from.Queue, m) {
		r.change(from.Queue, func(u *usage) { u.inbox = true })
		if from.AutoAck {
			return func() {}
		}
	}
	if !ofJobs(from.Queue) || r.queues[from.Queue] == nil && !r.admits(from.Queue, len(r.queues)) {
		return func() {}
	}
	if r.queues[from.Queue] == nil {
		r.queues[from.Queue] = &samples[job]{}
	}
	r.deliveries++
	j.number = r.deliveries
	r.queues[from.Queue].add(shape, sample[job]{item: j, epoch: r.epoch})
	r.grown(j.bytes)
	var place *list.Element
	if r.hand.Len() < maxInHand && r.indexed < maxIndexed {
		place = r.hand.PushBack(j)
		r.count(j, 1, 0)
	} else {
		r.unread++
	}
	return func() { r.finish(place) }
}

// unwritable matches a name that a policy cannot have.
var unwritable = regexp.MustCompile(`\$\{|[\x{FFFD}\pC]`)

// admits reports whether a further name can be recorded beside the given number of names.
func (r *Recorder) admits(name string, have int) bool {
	ok := have < maxNames && !unwritable.MatchString(name)
	r.full = r.full || !ok
	return ok
}

func (r *Recorder) finish(place *list.Element) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.epoch++
	if place == nil {
		r.unread--
		return
	}
	j := r.hand.Remove(place).(*job)
	r.calls.detach(j)
	r.count(j, -1, 1)
	r.finished = append(r.finished, j)
	for len(r.finished) > maxFinished || len(r.finished) > handSample && r.indexed > maxIndexed/2 {
		r.count(r.finished[0], 0, -1)
		r.finished = slices.Delete(r.finished, 0, 1)
	}
}

// count changes the index for each value of a job.
func (r *Recorder) count(j *job, inHand, finished int) {
	r.indexed += (inHand + finished) * j.indexedBytes()
	for source, v := range j.fields {
		at := origin{j.Queue, source}
		if r.index[v] == nil {
			r.index[v] = map[origin]*holders{}
		}
		h := r.index[v][at]
		if h == nil {
			h = &holders{}
			r.index[v][at] = h
		}
		if inHand > 0 {
			h.latest = j
		}
		h.inHand += inHand
		h.finished += finished
		if h.inHand+h.finished == 0 {
			delete(r.index[v], at)
			if len(r.index[v]) == 0 {
				delete(r.index, v)
			}
		}
	}
}

// Document is the write of a document. Its body is not kept.
type Document struct {
	ID   string
	Body []byte
}

// Documents records the writes of one request.
func (r *Recorder) Documents(database string, docs ...Document) {
	if !policy.IsDatabase(database) {
		return
	}
	bulk := 0
	for _, doc := range docs {
		t, to := texts{}, destination{couch: true, name: database}
		if strings.HasPrefix(doc.ID, "_design/") {
			to.key = designDocuments
		}
		if json.Valid(doc.Body) {
			t.addJSON("doc", doc.Body)
		}
		delete(t, "doc") // a document is an object
		t.addID(doc.ID)
		r.mu.Lock()
		if bulk == 0 && len(docs) > 1 {
			r.bulks++
			bulk = r.bulks
		}
		r.record(to, &write{bulk: bulk, id: r.patternsOfID(doc.ID)}, t)
		r.mu.Unlock()
	}
}

// Publish records a message of the worker that is neither the copy of a job nor the reply to one.
func (r *Recorder) Publish(m Message) {
	t := m.texts()
	r.mu.Lock()
	defer r.mu.Unlock()
	// Celery's results go to the queue of their caller.
	result := r.celery && m.Exchange == "" && t["body.task_id"] != "" && t["body.status"] != ""
	if CeleryControl(m.Exchange) || m.celeryTask() || result {
		r.celery, r.subtasks = true, r.subtasks || m.celeryTask()
		return
	}
	to, keys := destination{name: m.Exchange, key: r.patternOf(m.RoutingKey)}, 0
	if r.writes[to] == nil {
		for other := range r.writes {
			if !other.couch && other.name == to.name {
				keys++
			}
		}
	}
	if keys >= maxKeys {
		to.key = "#"
	}
	r.record(to, &write{transacted: m.Transacted}, t)
}

// plainWord matches a word of a routing key that does not look like an id.
var plainWord = regexp.MustCompile(`^[\pL_-]+\d?$`)

// patternOf cuts a routing key where its content begins: at a word that looks like an id, or at a value of a job.
func (r *Recorder) patternOf(key string) string {
	words := strings.Split(key, ".")
	for i, word := range words {
		looksLikeID := key != "" && !plain(plainWord, word, 40)
		namedByBroker := i == 1 && words[0] == "amq"
		content := looksLikeID || namedByBroker || i >= maxElements
		for end := i + 1; end <= len(words) && !content; end++ {
			for at := range r.index[r.valueOf(strings.Join(words[i:end], "."))] {
				// The first word of a routing key is its kind.
				content = content || at.source != "queue" && at.source != "routing_key" && at.source != "routing_key[0]"
			}
		}
		if content {
			return strings.Join(append(words[:i], "#"), ".")
		}
	}
	return key
}

// record links a write to the jobs and keeps it.
func (r *Recorder) record(to destination, w *write, t texts) {
	if r.writes[to] == nil {
		if !r.admits(to.name, len(r.writes)) {
			return
		}
		r.writes[to] = &samples[write]{}
	} else if r.unread > 0 {
		// The write may belong to a job that is not in the index.
		r.writes[to].seen++
		return
	}
	var shape value
	w.fields, shape = r.hash(t)
	for _, source := range r.rarestFirst(w.fields) {
		for at, h := range r.index[w.fields[source]] {
			if len(w.links) == maxLinks {
				break
			}
			w.links = append(w.links, link{job: h.latest, from: at.source, to: source, late: h.inHand == 0})
		}
	}
	for e := r.hand.Front(); e != nil && len(w.hand) < handSample; e = e.Next() {
		w.hand = append(w.hand, e.Value.(*job))
	}
	// A rare common document must not be displaced by the documents of targets that have the same fields.
	if slices.ContainsFunc(w.links, func(l link) bool { return !l.late && inID(l.to) }) {
		shape = ^shape
	}
	w.bytes = w.fields.bytes() + linkBytes*cap(w.links)
	r.writes[to].add(shape+value(min(len(w.hand), 2)), sample[write]{w, r.epoch, r.linkedSources(w)})
	r.grown(w.bytes)
}

// rarestFirst returns the sources of a write. Values that many fields have, such as small numbers, come last: they must not
// crowd out the target.
func (r *Recorder) rarestFirst(f fields) []string {
	return slices.SortedFunc(maps.Keys(f), func(a, b string) int {
		return cmp.Compare(len(r.index[f[a]]), len(r.index[f[b]]))
	})
}

// linkedSources returns a hash of the sources that a write shares with jobs in hand.
func (r *Recorder) linkedSources(w *write) (hash value) {
	seen := map[string]bool{}
	for _, l := range w.links {
		if !l.late && !seen[l.to] {
			seen[l.to] = true
			hash ^= r.valueOf(l.to)
		}
	}
	return hash
}

// Endpoint records a request that cannot be fenced. The database is empty for a request to the server.
func (r *Recorder) Endpoint(database string, e policy.Endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	known := r.endpoints[database]
	isNew := (database == "" || policy.IsDatabase(database)) && !slices.Contains(known, e)
	if isNew && (known != nil || r.admits(database, len(r.endpoints))) {
		r.endpoints[database] = append(known, e)
	}
}
