// Command kivik exercises the sidecar with the Kivik CouchDB client, which sends every request body
// compressed and with chunked encoding.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/go-kivik/kivik/v4"
	"github.com/go-kivik/kivik/v4/couchdb"
)

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// run makes the standard sequence of requests that every client test uses, and prints the results
// as JSON. holder is the URL of a sidecar that holds the lease, and lost is the URL of a sidecar
// that doesn't.
func run(ctx context.Context, holder, lost, name string) error {
	out := map[string]string{}
	// Use basic authentication. With credentials in the URL, Kivik would open a session, which
	// PouchDB Server doesn't support.
	user := couchdb.BasicAuth(os.Getenv("COUCH_USER"), os.Getenv("COUCH_PASSWORD"))
	client, err := kivik.New("couch", holder, user)
	if err != nil {
		return err
	}
	db := client.DB(name)
	made, err := db.Put(ctx, "kivik-doc", map[string]any{"n": 1})
	if err != nil {
		return err
	}
	next, err := db.Put(ctx, "kivik-doc", map[string]any{"n": 2, "_rev": made})
	if err != nil {
		return err
	}
	_, err = db.Put(ctx, "kivik-doc", map[string]any{"n": 3, "_rev": made})
	out["conflict"] = fmt.Sprint(kivik.HTTPStatus(err))
	plain := db
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") == "pouchdb" {
		// PouchDB Server doesn't accept compressed attachments.
		c, err := kivik.New("couch", holder, user, couchdb.OptionNoRequestCompression())
		if err != nil {
			return err
		}
		plain = c.DB(name)
	}
	att, err := plain.PutAttachment(ctx, "kivik-doc", &kivik.Attachment{Filename: "a.txt", ContentType: "text/plain", Content: io.NopCloser(strings.NewReader("hello"))}, kivik.Rev(next))
	if err != nil {
		return err
	}
	got, err := db.GetAttachment(ctx, "kivik-doc", "a.txt")
	if err != nil {
		return err
	}
	content, err := io.ReadAll(got.Content)
	if err != nil {
		return err
	}
	out["attachment"] = string(content)
	rows, err := db.BulkDocs(ctx, []any{map[string]any{"_id": "kivik-b1"}, map[string]any{"_id": "kivik-b2"}, map[string]any{"_id": "kivik-doc"}})
	if err != nil {
		return err
	}
	var words []string
	for _, row := range rows {
		word := "ok"
		if row.Error != nil {
			word = fmt.Sprint(kivik.HTTPStatus(row.Error))
		}
		words = append(words, word)
	}
	out["rows"] = strings.Join(words, " ")
	if _, err := db.Delete(ctx, "kivik-doc", att); err != nil {
		return err
	}
	if _, _, err := db.CreateDoc(ctx, map[string]any{"made": "without an id"}); err != nil {
		return err
	}
	var read struct {
		ID string `json:"_id"`
	}
	if err := db.Get(ctx, "kivik-b1").ScanDoc(&read); err != nil {
		return err
	}
	out["read"] = read.ID
	other, err := kivik.New("couch", lost, user)
	if err != nil {
		return err
	}
	_, err = other.DB(name).Put(ctx, "kivik-lost", map[string]any{})
	if err == nil {
		return fmt.Errorf("a write without a lease went through")
	}
	reason, _, _ := strings.Cut(strings.TrimPrefix(err.Error(), "Forbidden: "), ":")
	out["lost"] = fmt.Sprint(kivik.HTTPStatus(err), " ", reason)
	return json.NewEncoder(os.Stdout).Encode(out)
}
