package couch

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	compareRuns = flag.Uint64("compare.runs", uint64(len(ordinaryRules)), "seeded sequences; layouts after the first get half")
	compareSeed = flag.Uint64("compare.seed", 0, "the seed of the first sequence")
)

// compareSteps is the number of requests in a sequence.
const compareSteps = 50

// ordinaryRules are the bodies of validation functions with the new document n and the stored one o.
var ordinaryRules = []string{
	``,
	`if (o && !n._deleted && o.owner !== n.owner) throw {forbidden: 'the owner is fixed'};`,
	`if (!o && n.owner === 'b') throw {forbidden: 'b creates nothing'}; if (n.odd && n._rev) throw {unauthorized: 'only at first'};`,
	`if (n.odd) throw (o ? new Error('odd') : 'odd'); if (n._deleted && o && o.owner === 'b') throw {forbidden: 'it stays'};`,
}

// layout is a kind of database, and how a policy fences it.
type layout struct {
	name string
	// rules is the section couch of the policy; empty for one lease and no policy.
	rules       string
	partitioned bool
}

// Rules of a policy: one that gives each document a lease of its own, and one that fences only some documents.
const (
	ownTargets    = `{database: "*", identity: {target_id: "{any:doc._id}"}, acquire: on_write}`
	someDocuments = `{database: "*", documents: "*a", identity: {target_id: x}}, {database: "*", documents: "*d", identity: {target_id: x}}`
)

// layouts are compared one by one.
var layouts = []layout{
	{name: "whole"},
	{name: "in part", rules: `{unmatched: pass, rules: [` + someDocuments + `]}`},
	{name: "many targets", rules: `{rules: [` + ownTargets + `]}`},
	{name: "partitioned", partitioned: true},
	{name: "partitioned in part by many targets", partitioned: true,
		rules: `{rules: [{database: "*", documents: "*b", fence: off}, ` + ownTargets + `]}`},
}

// setup returns a handler in front of a database of this layout.
func (l layout) setup(t *testing.T) *setup {
	t.Helper()
	s := newSetup(t, func(o *Options) { o.Pool = &testPool{} })
	if l.partitioned {
		s.must(s.do("DELETE", s.direct+"/"+s.db, "", nil), 200)
		// For a moment after a deletion, CouchDB can refuse to create a database of the same name.
		s.db += "-partitioned"
		s.must(s.do("PUT", s.direct+"/"+s.db+"?q=1&partitioned=true", "", nil), 201)
	}
	if l.rules != "" {
		s.setPolicy(l.rules)
	}
	return s
}

var (
	// madeID matches an id that CouchDB or the sidecar has chosen.
	madeID = regexp.MustCompile(`\b[0-9a-f]{32}\b`)
	// madeHash matches the hash of a revision that CouchDB has made. The stamp changes it (difference 02).
	madeHash = regexp.MustCompile(`-[0-9a-f]{32}`)
	// stampMember matches the stamp, which is never the first member.
	stampMember = regexp.MustCompile(`,"fence":\{[^}]*\}`)
)

// sequence sends requests one way to a database of its own. The sequences of both ways draw the same random
// numbers, and take revisions from their own database.
type sequence struct {
	*setup
	partitioned bool
	// faulty is set when the request that is being made has a fault.
	faulty bool
	base   string
	rng    *rand.Rand
	n      int
	// since is the position in the feed, and docs has the last row of each document.
	since string
	docs  map[string]feedDoc
	// old has a revision of each document that has been replaced.
	old map[string]string
}

// feedDoc is a document as the feed shows it.
type feedDoc struct {
	Rev         string          `json:"_rev"`
	Deleted     bool            `json:"_deleted"`
	Conflicts   []string        `json:"_conflicts"`
	Attachments json.RawMessage `json:"_attachments"`
}

func (s *sequence) pick(of ...string) string { return of[s.rng.IntN(len(of))] }

func (s *sequence) id() string { return s.inPartition(s.pick("a", "b", "c")) }

// mayFail reports whether the request may get one more fault. In a partitioned database a second one is difference 11.
func (s *sequence) mayFail() bool {
	may := !s.partitioned || !s.faulty
	s.faulty = true
	return may
}

// inPartition returns the id for a name. In a partitioned database some ids are illegal.
func (s *sequence) inPartition(name string) string {
	if !s.partitioned {
		return name
	}
	if s.rng.IntN(10) == 0 && s.mayFail() {
		return s.pick("", ":", "p:_") + name
	}
	return "p:" + name
}

// posted returns a body for a POST, which may leave the id to the server.
func (s *sequence) posted(id string) string {
	if s.rng.IntN(6) == 0 && s.mayFail() {
		s.n++
		return fmt.Sprintf(`{"n":%d,"owner":%q}`, s.n, s.pick("a", "a", "b"))
	}
	return s.document(id)
}

// rev returns the revision for a write: mostly the right one, else none, an old one, or a loser for a
// deletion. The other revisions are differences 03 and 05.
func (s *sequence) rev(id string, deletes bool) string {
	switch d, n := s.docs[id], s.rng.IntN(10); {
	case n == 0:
		return s.old[id]
	case n == 1, d.Deleted:
		return ""
	case deletes && n < 6 && len(d.Conflicts) > 0:
		return d.Conflicts[0]
	default:
		return d.Rev
	}
}

// query returns [sequence.rev] as a query.
func (s *sequence) query(id string, deletes bool) string {
	if rev := s.rev(id, deletes); rev != "" {
		return "?rev=" + rev
	}
	return ""
}

// document returns a body that creates, changes or deletes a document.
func (s *sequence) document(id string) string {
	doc, deletes := fmt.Sprintf(`{"_id":%q`, id), s.rng.IntN(5) == 0
	if rev := s.rev(id, deletes); rev != "" {
		doc += fmt.Sprintf(`,"_rev":%q`, rev)
	}
	if deletes {
		return doc + `,"_deleted":true}`
	}
	s.n++
	more := s.pick("", "", "", "", "", "", `,"odd":true`, `,"odd":true`, `,"_attachments":{"x":{"content_type":"image/png","data":"eA=="}}`, `,"_unknown":1`)
	if strings.Contains(more, "_unknown") && !s.mayFail() {
		more = ""
	}
	return doc + fmt.Sprintf(`,"n":%d,"owner":%q%s}`, s.n, s.pick("a", "a", "b"), more)
}

// request returns the next request.
func (s *sequence) request() (method, path, body string, header map[string]string) {
	s.faulty = false
	id := s.id()
	switch n := s.rng.IntN(20); {
	case n < 5:
		return "PUT", "/" + id, s.document(id), nil
	case n < 7:
		return "POST", "", s.posted(id), nil
	case n < 11:
		return "DELETE", "/" + id + s.query(id, true), "", nil
	case n < 14:
		option := s.pick("", "", "", "", `"new_edits":true,`, `"all_or_nothing":true,`)
		if strings.Contains(option, "all_or_nothing") && !s.mayFail() {
			option = ""
		}
		docs := []string{s.posted(id), s.posted(s.pick(s.inPartition("d"), s.inPartition("e"), id)), s.posted(s.inPartition("f"))}
		return "POST", "/_bulk_docs", `{` + option + `"docs":[` + strings.Join(docs, ",") + `]}`, nil
	case n < 16:
		return "PUT", "/" + id + "/" + s.pick("x", "y") + s.query(id, false), s.pick("some", "bytes"), map[string]string{"Content-Type": "image/png"}
	case n < 17:
		return "DELETE", "/" + id + "/x" + s.query(id, false), "", nil
	case n < 18 && s.docs[id].Attachments == nil: // Copied attachments are difference 10.
		s.faulty = true // A copy to an illegal id is difference 11.
		to := s.id()
		return "COPY", "/" + id, "", map[string]string{"Destination": to + s.query(to, false)}
	}
	return "GET", "/" + id, "", nil
}

// replicate adds a conflict to a document. The new leaf wins or loses on both sides alike.
func (s *sequence) replicate() {
	id, digit := s.id(), s.pick("0", "f")
	if gen, _, ok := strings.Cut(s.docs[id].Rev, "-"); ok {
		s.n++
		doc := fmt.Sprintf(`{"_rev":"%s-%s%04x","n":%d,"owner":"a"}`, gen, strings.Repeat(digit, 28), s.n, s.n)
		s.must(s.do("PUT", s.direct+"/"+s.db+"/"+id+"?new_edits=false", doc, nil), 201)
	}
}

// feed returns the changes since the last call, with their documents.
func (s *sequence) feed() string {
	var feed struct {
		Last    string `json:"last_seq"`
		Results []struct {
			ID           string
			Changes, Doc json.RawMessage
		}
	}
	r := s.must(s.stored("/_changes?style=all_docs&include_docs=true&conflicts=true&attachments=true&since="+s.since), 200)
	require.NoError(s.t, json.Unmarshal([]byte(r.body), &feed))
	s.since = feed.Last
	text, _, _ := strings.Cut(feed.Last, "-")
	var rows []string
	for _, row := range feed.Results {
		var d feedDoc
		require.NoError(s.t, json.Unmarshal(row.Doc, &d))
		if was := s.docs[row.ID]; !was.Deleted && !bytes.Contains(row.Changes, []byte(was.Rev)) {
			s.old[row.ID] = was.Rev
		}
		s.docs[row.ID] = d
		rows = append(rows, fmt.Sprintf("\n%s %s", row.Changes, row.Doc))
	}
	// The changes of one request are in the order of their ids, and some ids are random.
	slices.SortFunc(rows, func(a, b string) int { return strings.Compare(withoutRandomParts(a), withoutRandomParts(b)) })
	return text + strings.Join(rows, "")
}

// withoutRandomParts removes from a text what differs by chance or by the stamp.
func withoutRandomParts(text string) string {
	return madeID.ReplaceAllString(madeHash.ReplaceAllString(stampMember.ReplaceAllString(text, ""), "-"), "ID")
}

// step sends the next request, and returns it with its answer and its changes.
func (s *sequence) step() string {
	if s.rng.IntN(10) == 0 {
		s.replicate()
		s.feed()
	}
	method, path, body, header := s.request()
	r := s.do(method, s.base+path, body, header)
	feed := s.feed()
	if made := madeHash.FindAllString(r.body, -1); method != "GET" && r.code < 300 && made != nil && !strings.Contains(feed, made[len(made)-1]) {
		s.t.Errorf("%s %s is answered %s, and the feed has %s", method, path, r.body, feed)
	}
	text := fmt.Sprintf("%s %s %v %s\n%d %s %s %sfeed %s", method, path, header, body,
		r.code, r.header.Get("Etag"), strings.TrimPrefix(r.header.Get("Location"), s.base), r.body, feed)
	return withoutRandomParts(text)
}

// TestSequencesAreAlikeDirectlyAndThroughTheSidecar compares answers, documents and feed after every request.
func TestSequencesAreAlikeDirectlyAndThroughTheSidecar(t *testing.T) {
	t.Parallel()
	for i, l := range layouts {
		for seed := *compareSeed; seed < *compareSeed+*compareRuns; seed++ {
			if i > 0 && seed%2 != uint64(i)%2 {
				continue
			}
			t.Run(fmt.Sprint(l.name, " seed ", seed), func(t *testing.T) {
				t.Parallel()
				compare(t, l, seed)
			})
		}
	}
}

// compare sends one sequence both ways.
func compare(t *testing.T, l layout, seed uint64) {
	var sides [2]*sequence
	for i := range sides {
		s := l.setup(t)
		if rule := ordinaryRules[seed%uint64(len(ordinaryRules))]; rule != "" {
			s.installValidation("function (n, o) { " + rule + " }")
		}
		sides[i] = &sequence{
			setup: s, partitioned: l.partitioned, base: []string{s.direct, s.url}[i] + "/" + s.db,
			rng:   rand.New(rand.NewPCG(seed, uint64(len(l.name)))),
			since: "0", docs: map[string]feedDoc{}, old: map[string]string{},
		}
	}
	for n := range compareSteps {
		if direct, through := sides[0].step(), sides[1].step(); direct != through {
			t.Fatalf("request %d, directly:\n%s\nthrough the sidecar:\n%s", n, direct, through)
		}
	}
	sides[1].requireCommitsEnded()
}

// installValidation gives the database a validation function.
func (s *setup) installValidation(function string) {
	s.t.Helper()
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/rules", `{"validate_doc_update":`+strconv.Quote(function)+`}`, nil), 201)
}
