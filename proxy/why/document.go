package why

import (
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient"
)

// addDocument reads a document from CouchDB and adds it to the answer, along with the lease that
// wrote it and the state of its lock.
func (in *query) addDocument(ctx context.Context, name string) error {
	stored, err := in.readDocument(ctx, name)
	if err != nil {
		return err
	}
	d := &Document{Name: name, Revision: stored.Rev.String(), Deleted: stored.Deleted}
	if stamp := stored.Stamp; stamp != nil {
		d.Token, d.AcceptedAt = stamp.Token, stamp.AcceptedAt
		switch log, err := in.Store.LoggedOf(ctx, stamp.LockKey); {
		case err != nil && leaseclient.CodeOf(err) != leaseclient.CodeInvalid:
			return err
		case log.Identity == leaseclient.Identity{}:
			in.addNote("The document's stamp refers to a lock that has never existed in this namespace.")
		case !in.inScope(log.Identity):
			return errNoDocument(name)
		default:
			if d.Writer, err = in.findLease(ctx, log.Identity, stamp.LeaseID); err != nil {
				return err
			}
			in.answer.Locks = append(in.answer.Locks, in.describeLock(ctx, log.Identity))
		}
	}
	if stored.Stamp != nil {
		if d.Origins, err = in.describeOrigins(ctx, stored.Stamp.Origins); err != nil {
			return err
		}
	}
	if forgotten := d.Token != 0 && d.Writer == nil; forgotten && !in.UnderDev {
		in.addNote("To find out who wrote the document, search for the lease ID in its stamp with `fencerider audit search`.")
	}
	in.answer.Document = d
	return nil
}

// errNoDocument returns the error for a document that doesn't exist. A document whose lock is
// outside the requester's scope produces the same error.
func errNoDocument(name string) error {
	return &leaseclient.Error{Code: leaseclient.CodeNotFound, Op: "why", Detail: "there is no document " + name + " in this sidecar's scope"}
}

// readDocument returns the winning revision of the document name, which has the form DATABASE/ID. A
// slash in the database name must be written as %2F.
func (in *query) readDocument(ctx context.Context, name string) (*docwrite.Document, error) {
	database, id, _ := strings.Cut(strings.TrimPrefix(name, "/"), "/")
	database = strings.NewReplacer("%2F", "/", "%2f", "/").Replace(database)
	problem := ""
	switch {
	case !databaseName.MatchString(database) || strings.Trim(id, ".") == "" || id[0] == '_' && !strings.HasPrefix(id, "_design/"):
		problem = "must have the form DATABASE/ID"
	case in.ReadDocument == nil:
		problem = "cannot be read because FENCERIDER_COUCHDB_URL is not set"
	case !in.AllOwners && !in.Policy().Fenced(database):
		problem = "is in the database " + database + ", which the policy does not fence"
	}
	if problem != "" {
		return nil, &leaseclient.InvalidError{Field: "document", Reason: problem}
	}
	d, err := in.ReadDocument(ctx, database, id)
	switch {
	case errors.Is(err, docwrite.ErrNoDatabase), err == nil && !d.Exists:
		return nil, errNoDocument(name)
	case err != nil:
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUpstreamUnavailable, Op: "why",
			Detail: "cannot read " + name + " from CouchDB with the sidecar's credentials; run `fencerider doctor` for details",
		}
	}
	return d, nil
}

// databaseName matches the names that CouchDB allows for non-system databases.
var databaseName = regexp.MustCompile(`^[a-z][a-z0-9_$()+/-]*$`)
