package leasetest

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLateRequestReachesTheServerAfterItsClientGaveUp(t *testing.T) {
	got := make(chan string, 2)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		got <- r.Method + string(b)
		w.WriteHeader(http.StatusCreated)
	}))
	defer server.Close()
	l := NewLink(t, strings.TrimPrefix(server.URL, "http://"))
	send := func(method, body string) error {
		r, err := http.NewRequest(method, "http://"+l.Addr()+"/doc", strings.NewReader(body))
		require.NoError(t, err)
		res, err := http.DefaultClient.Do(r)
		if err == nil {
			_ = res.Body.Close()
		}
		return err
	}
	d := l.DeliverLate("PUT /doc", 300*time.Millisecond)
	if err := send(http.MethodPost, "1"); err != nil || <-got != "POST1" {
		t.Fatalf("a request without the text: %v", err)
	}
	if send(http.MethodPut, "2") == nil {
		t.Error("the client got an answer")
	}
	<-d.Disconnected()
	if len(got) > 0 {
		t.Error("the server has the request already")
	}
	if body := <-got; body != "PUT2" {
		t.Errorf("the server got %s", body)
	}
	if line := <-d.Reply(); line != "HTTP/1.1 201 Created" {
		t.Errorf("answered %q", line)
	}
	assert.NoError(t, send(http.MethodPut, "3"), "only one request is late")
}

func TestLateRequestOfALinkThatIsCutIsLost(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the request arrived") }))
	defer server.Close()
	l := NewLink(t, strings.TrimPrefix(server.URL, "http://"))
	d := l.DeliverLate("GET", 100*time.Millisecond)
	if res, err := http.Get("http://" + l.Addr()); err == nil {
		_ = res.Body.Close()
		t.Error("the client got an answer")
	}
	<-d.Disconnected()
	l.Cut()
	if line, answered := <-d.Reply(); answered {
		t.Errorf("answered %q", line)
	}
}
