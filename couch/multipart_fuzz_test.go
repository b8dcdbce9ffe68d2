package couch

import (
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/request"
)

// FuzzMultipart reads documents with attachments behind them, whose lengths, boundaries and order
// can all be wrong. It checks that every attachment is either read with exactly its declared length
// or refused, and that an attachment which is put into the document has the bytes that were sent.
func FuzzMultipart(f *testing.F) {
	f.Add(multipartBody(`{"_attachments":{"f":{"follows":true,"content_type":"x/y","length":5}}}`, "hello"))
	f.Add(multipartBody(`{"_attachments":{"f":{"follows":true,"length":9},"g":{"stub":true}}}`, "hello"))
	f.Add(multipartBody(`{"_attachments":{"f":{"follows":true,"length":3}}}`, "hello"))
	f.Add(multipartBody(`{"_id":"x"}`))
	f.Add(multipartBody(`{"_attachments":{"f":{"follows":true,"length":-1}}}`, ""))
	f.Add("--sep\r\nContent-Type: application/json\r\n\r\n{}")
	f.Fuzz(func(t *testing.T, body string) {
		h := &Handler{opts: Options{MaxBody: 1 << 16, MaxAttachment: 1 << 20}}
		rec := &recordingReader{r: strings.NewReader(body)}
		parts := multipart.NewReader(rec, "sep")
		raw, err := h.firstPart(t.Context(), parts)
		if !strings.HasPrefix(body, rec.read.String()) {
			t.Fatal("what was read is not what came")
		}
		if err != nil {
			return
		}
		if int64(len(raw)) > h.opts.MaxBody {
			t.Fatalf("a document of %d bytes", len(raw))
		}
		o, err := h.parseMultipartDocument(raw)
		if err != nil {
			return
		}
		follow, err := attachmentParts(o)
		if err != nil {
			return
		}
		s := &stream{parts: follow, next: func() (io.Reader, error) { return parts.NextRawPart() }}
		total := int64(0)
		for _, p := range follow {
			if p.length < 0 {
				t.Fatalf("%q has the length %d", p.name, p.length)
			}
			if total += p.length; total > 1<<20 {
				return // the limit of what is streamed is another's
			}
			data, err := io.ReadAll(&exactReader{s: s, left: p.length})
			if int64(len(data)) > p.length || err == nil && int64(len(data)) != p.length {
				t.Fatalf("%q: read %d bytes of %d, %v", p.name, len(data), p.length, err)
			}
			if !strings.Contains(body, string(data)) {
				t.Fatalf("%q: %q did not come", p.name, data)
			}
			if err != nil {
				return
			}
		}
	})
}

// FuzzBulk checks that every document of a _bulk_docs is handled by itself, with the id under which
// CouchDB would store it, or that the whole request is refused.
func FuzzBulk(f *testing.F) {
	for _, doc := range []string{`{"_id":"a"}`, `{}`, `{"_id":"a","_rev":"1-x","_deleted":true}`, `{"_id":7}`, `[]`, `{"_id":"_design/a"}`, `{"_id":"a","_id":"b"}`} {
		f.Add(fmt.Sprintf(`{"docs":[%s,{"_id":"a"}]}`, doc))
	}
	f.Add(`{"new_edits":false,"docs":[]}`)
	f.Fuzz(func(t *testing.T, body string) {
		h := &Handler{opts: Options{MaxBody: 1 << 16, MaxBulkDocs: 8}}
		r := httptest.NewRequest(http.MethodPost, "/db/_bulk_docs", strings.NewReader(body))
		r.Header.Set("Content-Type", "application/json")
		target, err := request.ParseTarget(r.RequestURI)
		require.NoError(t, err)
		req := &exchange{method: r.Method, target: target}
		req.class = request.Classify(req.method, target)
		o, rows, err := h.readBulk(r, req)
		if err != nil {
			if rows != nil || o != nil {
				t.Fatalf("refused with %v, and there are %d rows", err, len(rows))
			}
			return
		}
		if len(rows) > h.opts.MaxBulkDocs {
			t.Fatalf("%d rows", len(rows))
		}
		seen := map[string]bool{}
		for _, row := range rows {
			if row.err != nil {
				continue
			}
			if row.id == "" || row.write == nil || seen[row.id+" "+row.write.commitIDSuffix] {
				t.Fatalf("the row %+v has no commit id of its own", row)
			}
			seen[row.id+" "+row.write.commitIDSuffix] = true
			if strings.HasPrefix(row.id, "_") {
				t.Fatalf("the reserved id %q is written without a rule that names it", row.id)
			}
		}
	})
}
