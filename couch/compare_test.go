package couch

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var (
	compareRuns = flag.Uint64("compare.runs", uint64(len(ordinaryRules)), "seeded sequences that are sent directly and through the sidecar")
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

var (
	// madeHash matches the hash of a revision that CouchDB has made. The stamp changes it (difference 02).
	madeHash = regexp.MustCompile(`-[0-9a-f]{32}`)
	// stampMember matches the stamp, which is never the first member.
	stampMember = regexp.MustCompile(`,"fence":\{[^}]*\}`)
)

// sequence sends requests one way to a database of its own. The sequences of both ways draw the same random
// numbers, and take revisions from their own database.
type sequence struct {
	*setup
	base string
	rng  *rand.Rand
	n    int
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

func (s *sequence) id() string { return s.pick("a", "b", "c") }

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
	return doc + fmt.Sprintf(`,"n":%d,"owner":%q%s}`, s.n, s.pick("a", "a", "b"), more)
}

// request returns the next request.
func (s *sequence) request() (method, path, body string, header map[string]string) {
	id := s.id()
	switch n := s.rng.IntN(20); {
	case n < 5:
		return "PUT", "/" + id, s.document(id), nil
	case n < 7:
		return "POST", "", s.document(id), nil
	case n < 11:
		return "DELETE", "/" + id + s.query(id, true), "", nil
	case n < 14:
		option := s.pick("", "", "", "", `"new_edits":true,`, `"all_or_nothing":true,`)
		return "POST", "/_bulk_docs", `{` + option + `"docs":[` + s.document(id) + "," + s.document(s.pick("d", "e", id)) + `]}`, nil
	case n < 16:
		return "PUT", "/" + id + "/" + s.pick("x", "y") + s.query(id, false), s.pick("some", "bytes"), map[string]string{"Content-Type": "image/png"}
	case n < 17:
		return "DELETE", "/" + id + "/x" + s.query(id, false), "", nil
	case n < 18 && s.docs[id].Attachments == nil: // Copied attachments are difference 10.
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
	if err := json.Unmarshal([]byte(r.body), &feed); err != nil {
		s.t.Fatal(err)
	}
	s.since = feed.Last
	text, _, _ := strings.Cut(feed.Last, "-")
	for _, row := range feed.Results {
		var d feedDoc
		if err := json.Unmarshal(row.Doc, &d); err != nil {
			s.t.Fatal(err)
		}
		if was := s.docs[row.ID]; !was.Deleted && !bytes.Contains(row.Changes, []byte(was.Rev)) {
			s.old[row.ID] = was.Rev
		}
		s.docs[row.ID] = d
		text += fmt.Sprintf("\n%s %s", row.Changes, row.Doc)
	}
	return text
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
	return madeHash.ReplaceAllString(stampMember.ReplaceAllString(text, ""), "-")
}

// TestSequencesAreAlikeDirectlyAndThroughTheSidecar compares answers, documents and feed after every request.
func TestSequencesAreAlikeDirectlyAndThroughTheSidecar(t *testing.T) {
	t.Parallel()
	for seed := *compareSeed; seed < *compareSeed+*compareRuns; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			var sides [2]*sequence
			for i := range sides {
				s := newSetup(t)
				if rule := ordinaryRules[seed%uint64(len(ordinaryRules))]; rule != "" {
					s.validates("function (n, o) { " + rule + " }")
				}
				sides[i] = &sequence{
					setup: s, base: []string{s.direct, s.url}[i] + "/" + s.db, rng: rand.New(rand.NewPCG(seed, 1)),
					since: "0", docs: map[string]feedDoc{}, old: map[string]string{},
				}
			}
			for n := range compareSteps {
				if direct, through := sides[0].step(), sides[1].step(); direct != through {
					t.Fatalf("request %d, directly:\n%s\nthrough the sidecar:\n%s", n, direct, through)
				}
			}
			sides[1].closed()
		})
	}
}

// validates gives the database a validation function.
func (s *setup) validates(function string) {
	s.t.Helper()
	s.must(s.do("PUT", s.direct+"/"+s.db+"/_design/rules", `{"validate_doc_update":`+strconv.Quote(function)+`}`, nil), 201)
}
