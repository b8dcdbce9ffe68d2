package joberror

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// webhooks has the URLs of webhooks, with three stars in place of each secret.
var webhooks = []struct{ host, path string }{
	{"hooks.slack.com", "/services/T01AB/B01CD/***"},
	{"chat.test", "/services/TXXXXXXXX/BXXXXXXXX/***"},
	{"chat.test", "/workflows/T01AB/A01CD/1234/***"},
	{"chat.test", "/triggers/E01AB/1234/***"},
	{"discord.com", "/api/webhooks/123456789012345678/***"},
	{"discord.com", "/api/v10/webhooks/1234/***/messages/7"},
	{"api.telegram.org", "/bot1234:***/sendMessage"},
	{"api.telegram.org", "/file/bot1234%3A***/a.jpg"},
	{"shop.webhook.office.com", "/webhookb2/***/IncomingWebhook/***/***"},
	{"mattermost.test", "/hooks/***"},
	{"rocket.test", "/hooks/***/***"},
	{"hooks.zapier.com", "/hooks/catch/1234/***/"},
	{"maker.ifttt.com", "/trigger/paid/with/key/***"},
	{"open.feishu.cn", "/open-apis/bot/v2/hook/***"},
	{"api.netlify.com", "/build_hooks/***"},
	{"api.vercel.com", "/v1/integrations/deploy/prj_1a/***"},
	{"webexapis.com", "/v1/webhooks/incoming/***"},
	{"n8n.test", "/webhook-test/***"},
	{"hook.eu1.make.com", "/***"},
	{"hc-ping.com", "/***/fail"},
}

// quotations has the forms in which clients quote a URL, or only its path.
var quotations = map[string]string{
	"requests":            "429 Client Error: Too Many Requests for url: https://HOSTPATH",
	"requests, no scheme": "Invalid URL 'HOSTPATH': No scheme supplied.",
	"urllib3":             "HTTPSConnectionPool(host='HOST', port=443): Max retries exceeded with url: PATH (Caused by",
	"httpx":               "Client error '429 Too Many Requests' for url 'https://HOSTPATH'",
	"aiohttp":             "429, message='Too Many Requests', url=URL('https://HOSTPATH')",
	"aiohttp, timeout":    "Connection timeout to host https://HOSTPATH",
	"fetch":               "Failed to parse URL from HOSTPATH",
	"node-fetch":          "request to https://HOSTPATH failed, reason: socket hang up",
	"axios, as JSON":      `{"method":"post","url":"https://HOSTPATH","status":429}`,
	"net/http":            `Post "https://HOST:8443PATH": context deadline exceeded`,
	"a sentence":          "cannot post to https://HOSTPATH.",
}

func quote(quotation, host, path string) string {
	return strings.NewReplacer("HOST", host, "PATH", path).Replace(quotation)
}

func TestWebhookSecretsAreMaskedAsEachClientQuotesThem(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	token := func(alphabet string) string {
		secret := make([]byte, 24)
		for i := range secret {
			secret[i] = alphabet[random.IntN(len(alphabet))]
		}
		return string(secret)
	}
	for client, quotation := range quotations {
		for _, w := range webhooks {
			for _, secret := range []string{token("abcxyz"), token("ABCXYZ"), token("abXY019"), "f" + token("0123456789abcdef")} {
				want := quote(quotation, w.host, w.path)
				assert.Equal(t, "E: "+want, New("E", strings.ReplaceAll(want, "***", secret)).Text, client)
			}
		}
	}
}

func TestWebhookSecretsOfOtherShapesAreMasked(t *testing.T) {
	const uuid = "0b7c3e1a-52f4-4d0e-9a11-6c2f8e7d4b90"
	for message, want := range map[string]string{
		"/webhookb2/" + uuid + "@" + uuid + "/IncomingWebhook/" + uuid: "/webhookb2/***/IncomingWebhook/***",
		"/integration/0b7c3e1a52f44d0e9a116c2f8e7d4b90/enqueue":        "/integration/***/enqueue",
		"POST /hooks/catch/1234/ab3xk9z/ failed":                       "POST /hooks/catch/1234/***/ failed",
		"/api/webhooks/1234/aB3_x-9Zk.Qm7_Lp0Xw4?wait=true":            "/api/webhooks/1234/***?wait=***",
		`characters. '/services/T01/B01/hunter2\n' (found`:             `characters. '/services/T01/B01/***\n' (found`,
		`"https:\/\/chat.test\/services\/T01\/B01\/hunter2"`:           `"https:\/\/chat.test\/services\/T01\/B01\/***"`,
		`"https:\/\/chat.test\/hooks\/` + uuid + `"`:                   `"https:\/\/chat.test\/hooks\/***"`,
	} {
		assert.Equal(t, "E: "+want, New("E", message).Text)
	}
}

func TestTruncationRevealsNoWebhookSecret(t *testing.T) {
	for _, w := range webhooks {
		message := strings.ReplaceAll("https://"+w.host+w.path, "***", "hunter2hunter2hunter2")
		for kept := range len(message) + 1 {
			filler := strings.Repeat("x", MaxBytes-len("E: ")-len(ellipsis)-kept-1) + " "
			assert.NotContains(t, New("E", filler+message[:kept]+ellipsis).Text, "hun", "cut by the library")
			assert.NotContains(t, New("E", filler+message).Text, "hun", "cut by the sidecar")
		}
	}
}

func TestOrdinaryPathsStay(t *testing.T) {
	for _, message := range []string{
		"No such file or directory: '/data/Invoice_2026_Q3_Customer_Copy.pdf'",
		"NoSuchKey: s3://backups/2026-01-05T10-00-00Z/part-0001.parquet",
		"java.lang.NoClassDefFoundError: org/example/security/OAuth2AuthorizedClientManager",
		"Cannot find module '/app/dist/hooks/useOAuth2AuthenticationStatus.js'",
		"Cannot find module './hooks/useAuthenticationStatus'",
		"No such file or directory: '/app/webhooks/PaymentIntentSucceeded2.json'",
		"cannot run /srv/shop/.git/hooks/prepare-commit-msg",
		"404 for url: https://shop.test/webhooks/stripe/payment_intent.payment_failed",
		"404 for url: https://hooks.shop.test/customer-subscription-updated-v2",
		"404 for url: https://git.test/repos/shop/api/hooks/12345678/deliveries",
		"404 for url: https://discord.com/api/webhooks/123456789012345678",
		"409 Conflict for url: http://localhost:5984/orders/V1StGXR8_Z5jdHi6B-myT",
		"409 Conflict for url: http://localhost:5984/results/0b7c3e1a52f44d0e9a116c2f8e7d4b90",
		"404 for url: https://pay.test/v1/payment_intents/pi_3Abc4Def5Ghi6Jkl7Mno8Pqr",
		"404 for url: https://crm.test/services/data/v60.0/sobjects/Account",
		"404 for url: https://crm.test/services/TEST/V2/customers",
		"404 for url: https://fishhooks.test/items/0b7c3e1a52f44d0e9a116c2f8e7d4b90",
	} {
		assert.Equal(t, "E: "+message, New("E", message).Text)
	}
}
