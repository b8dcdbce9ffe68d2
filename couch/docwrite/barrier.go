package docwrite

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/starintel/fencerider/couch/jsonedit"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// barrierPrefix begins the commit id in the stamp of a barrier.
const barrierPrefix = "barrier_"

// barrierID returns the commit id of a revision that keeps a write from landing. It depends on the
// outcome of the write. Whoever settles the write again can read the outcome from it.
func barrierID(commitID string, o leaseclient.Outcome) string {
	return barrierPrefix + hashOf(string(o), firstAttempt(commitID)) + commitID[len(firstAttempt(commitID)):]
}

// barrier reports whether settlement has written a revision only to keep a write from landing.
func (d *Document) barrier() bool {
	return d.Stamp != nil && strings.HasPrefix(d.Stamp.CommitID, barrierPrefix)
}

// bars reports whether a revision is the barrier of a commit.
func (d *Document) bars(commitID string) bool {
	return d.Carries(barrierID(commitID, leaseclient.OutcomeRefused)) || d.Carries(barrierID(commitID, leaseclient.OutcomeQuarantined))
}

// bar ends a write that is not repeated. For an update, bar writes the winner once more, so that
// CouchDB refuses the update. The outcome is empty where the document must be read again: the
// update may have been faster than its barrier.
func (e *Effector) bar(ctx context.Context, x *settling, winner *Document) (leaseclient.Outcome, error) {
	switch {
	case e.Redeliver, x.Rev == "" && x.ends == leaseclient.OutcomeRefused:
		return x.ends, nil
	case x.Rev == "":
		return e.unbarred(x, "no revision can bar a creation"), nil
	case winner.Rev != x.Revision() || winner.Deleted:
		return e.unbarred(x, "a barrier could make the loser of a conflict win"), nil
	}
	body, err := x.barrier(winner)
	if err != nil {
		return "", err
	}
	logins := []http.Header{e.Login}
	if x.own {
		logins = []http.Header{x.login, e.Login}
	}
	for _, login := range logins {
		a, err := e.put(ctx, x, login, body)
		if err != nil {
			return "", err
		}
		switch MeaningOf(a) {
		case Done:
			return x.ends, nil
		case Partly:
			return "", e.resolve(ctx, x, login)
		case Conflict:
			return "", nil
		case Busy, Gone, Doubt:
			return "", (*AnswerError)(a)
		case Refused, Failed, LoginRefused:
		}
	}
	return e.unbarred(x, "CouchDB refuses its barrier"), nil
}

// barrier returns the stored content with a stamp of its own. The stamp has no time limit, since a
// barrier may be written after the time limit of its write.
func (x *settling) barrier(stored *Document) ([]byte, error) {
	o, err := jsonedit.ParseObject(stored.Body, jsonedit.Limits{MaxBytes: MaxAnswer})
	if err != nil {
		return nil, fmt.Errorf("bar an update: %w", err)
	}
	doc := o.Without("_revisions", "_conflicts")
	if stored.Foreign || TakesStamp(doc, x.Member) != nil {
		// A stamp would replace content. A new revision without a stamp bars the write, too.
		return doc, nil
	}
	s := fence.StampOf(x.entry)
	s.CommitID = barrierID(x.entry.ID, x.ends)
	stamp, err := timeless(s)
	if err != nil {
		return nil, err
	}
	return Effect{ID: x.ID, Rev: x.Rev, Member: x.Member, Doc: doc}.With(stamp)
}

// timeless returns a stamp without the times of the commit.
func timeless(s fence.Stamp) ([]byte, error) {
	o, err := jsonedit.ParseObject(s.Document(), jsonedit.Limits{})
	if err != nil {
		return nil, fmt.Errorf("stamp document: %w", err)
	}
	return o.Without("accepted_at", "not_after"), nil
}
