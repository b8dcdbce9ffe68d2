package redirect

import (
	"strings"
	"testing"
)

func TestRewriteChangesOnlyTheServer(t *testing.T) {
	couch := Listener{Address: Address{Scheme: "http", Host: "sidecar", Path: "/"}, Prefix: "/couch/"}
	broker := Listener{Address: Address{Scheme: "amqp", Userinfo: "worker:token@", Host: "sidecar", Path: "/set"}, LogsIn: true}
	for _, c := range []struct {
		listener  Listener
		own, want string
	}{
		{couch, "https://u:p@db:6984/couch/results", "http://u:p@sidecar/results"},
		{couch, "http://db/couches", "http://sidecar/couches"},
		{couch, "http://db/couch", "http://sidecar/"},
		{couch, "couchdb://db:5984/celery", "couchdb://sidecar/celery"},
		{broker, "pyamqp://u:se/cret@mq/%2Fa?heartbeat=5", "amqp://worker:token@sidecar/%2Fa?heartbeat=5"},
		{broker, "amqp://a//;amqp://b//", "amqp://worker:token@sidecar//"},
		{broker, "amqp://$(HOST)", "amqp://worker:token@sidecar/set"},
	} {
		own, ok := Parse(c.own)
		if got := c.listener.Rewrite(own); !ok || got != c.want {
			t.Errorf("%s becomes %s, want %s", c.own, got, c.want)
		}
	}
}

func FuzzParseLosesNothingOfTheFirstAddress(f *testing.F) {
	f.Add("amqp://u:p/w@host:1/v?a=b;amqp://other")
	f.Fuzz(func(t *testing.T, text string) {
		if a, ok := Parse(text); ok && !strings.HasPrefix(strings.TrimSpace(text), a.String()) {
			t.Errorf("%q is read as %q", text, a)
		}
	})
}
