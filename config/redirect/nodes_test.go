package redirect

import (
	"math/rand/v2"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestListsAreReadAsTheyWereWritten(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	one := func(texts ...string) string { return texts[random.IntN(len(texts))] }
	for range 200 {
		var nodes []Node
		var hosts, urls []string
		for range 1 + random.IntN(4) {
			n := Node{one("mq", "mq-0.mq.svc", "10.0.0.1", "fd00::1"), one("", "5672", "$(PORT)")}
			host := strings.TrimSuffix(net.JoinHostPort(n.Host, n.Port), ":")
			nodes, hosts = append(nodes, n), append(hosts, host)
			urls = append(urls, one("amqp://", "https://u:a,b@")+host+one("", "/v"))
		}
		separator := one(",", ";", ", ")

		require.Equal(t, nodes, ParseNodes(strings.Join(hosts, separator)))
		require.Nil(t, ParseNodes(urls[0]))
		first, _ := Parse(strings.Join(urls, separator))
		require.Equal(t, urls[0], first.String())
	}
}

func FuzzListsLoseNothing(f *testing.F) {
	f.Add("amqp://a, amqp://b")
	f.Add("a:1,[::1]")
	f.Fuzz(func(t *testing.T, text string) {
		require.Equal(t, text, strings.Join(Split(text), ""))
		for _, n := range ParseNodes(text) {
			require.NotEmpty(t, n.Host)
			require.Contains(t, strings.ToLower(text), n.Host)
		}
	})
}
