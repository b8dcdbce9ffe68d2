package joberror

import (
	"math/rand/v2"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestErrorsOfLibrariesShowNoSecret(t *testing.T) {
	for _, c := range []struct{ library, message, want string }{
		{"requests", "Failed to parse: http://app:hunter2?x@db:5984/shop", "Failed to parse: http://***@db:5984/shop"},
		{"requests", "Failed to parse: http://app:hunter2/db", "Failed to parse: http://app:***"},
		{"requests", "No connection adapters were found for 'app:my hunter2@db/shop'", "No connection adapters were found for '***@db/shop'"},
		{"requests", "No connection adapters were found for ':hunter2@cache'", "No connection adapters were found for '***@cache'"},
		{"requests", "InvalidSchema(url=':hunter2@cache')", "InvalidSchema(url='***@cache')"},
		{"requests", "Forbidden for url: https://api.internal?to=hunter2@mail:25", "Forbidden for url: https://api.internal?***"},
		{"requests", "Invalid URL 'http:/app:hunter2@db/': No host supplied", "Invalid URL 'http:/***@db/': No host supplied"},
		{"requests", "Forbidden for url: https://api.internal/v2?auth_key=hunter2&text=a", "Forbidden for url: https://api.internal/v2?auth_key=***&text=***"},
		{"requests", "Forbidden for url: https://api.internal/v2?hunter2== (retried)", "Forbidden for url: https://api.internal/v2?*** (retried)"},
		{"requests", "Forbidden for url: https://api.internal/v2#k=hunter2", "Forbidden for url: https://api.internal/v2#k=***"},
		{"requests", `return character(s) in header value: 'Bearer 12|hunter2\n'`, "return character(s) in header value: ***"},
		{"requests", "return character(s) in header name: 'X-Key: hunter2'", "return character(s) in header name: ***"},
		{"requests", "Header part (['hunter2']) from {'X-Key': ['hunter2']} must be of type str", "Header part ([***"},
		{"requests", "Value for header {X-Key: ['hunter2']} must be of type str", "Value for header {X-Key: ***"},
		{"requests", "Failed to parse: http://ada.l:/hunter2@db/shop", "Failed to parse: http://***@db/shop"},
		{"requests", "Failed to parse: http://ada.l:12#hunter2@db/shop", "Failed to parse: http://***@db/shop"},
		{"requests", "Failed to parse: http://app:,hunter2/x@db/shop", "Failed to parse: http://***@db/shop"},
		{"requests", "Failed to parse: http://app:?hunter2=x@db/shop", "Failed to parse: http://***"},
		{"requests", "Failed to parse: http://{host}/v?appid=x@hunter2&id=hunter2", "Failed to parse: http://***&id=***"},
		{"requests", "Failed to parse: http://{host}/v?to=a@b.org,'/cb?id=a hunter2'", "Failed to parse: http://***'"},
		{"requests", "Not Found for url: https://crm.internal#to=x@hunter2&id=hunter2", "Not Found for url: https://***&id=***"},
		{"requests", "Not Found for url: http://crm/users/ada@example.org", "Not Found for url: http://crm/***@example.org"},
		{"requests", "No connection adapters were found for 'oracle://app/hunter2@db'", "No connection adapters were found for 'oracle://app/***@db'"},
		{"urllib3", "Max retries exceeded with url: /v1?appid=hunter2 (Caused by X)", "Max retries exceeded with url: /v1?appid=*** (Caused by X)"},
		{"urllib3", "Max retries exceeded with url: /hunter2@db:5984/shop", "Max retries exceeded with url: /***@db:5984/shop"},
		{"urllib", "nonnumeric port: 'hunter2'", "nonnumeric port: ***"},
		{"urllib", "control characters. '/v1?q=my hunter2' (found at least ' ')", "control characters. '/v1?q=***' (found at least ' ')"},
		{"urllib", `Invalid header value b'hunter2\n'`, "Invalid header value ***"},
		{"httpx", "Client error '403 Forbidden' for url 'http://db/v1?k=hunter2'", "Client error '403 Forbidden' for url 'http://db/v1?k=***'"},
		{"httpx", `Illegal header value b'a\'b" hunter2'`, "Illegal header value ***"},
		{"pika, kombu", "Port could not be cast to integer value as 'hunter2'", "Port could not be cast to integer value as ***"},
		{"psycopg2", `invalid integer value "hunter2" for connection option "port"`, `invalid integer value *** for connection option "port"`},
		{"psycopg2", `missing "=" after "hunter2" in connection info string`, `missing "=" after "***" in connection info string`},
		{"psycopg2", `could not translate host name "hunter2@db" to address`, `could not translate host name "***@db" to address`},
		{"psycopg2", `invalid connection option "hunter2"`, `invalid connection option "***"`},
		{"Node", "Failed to parse URL from http://app:my hunter2 /x@db/shop", "Failed to parse URL from http://***@db/shop"},
		{"Node", "Failed to parse URL from /v1?q=a b&k=hunter2", "Failed to parse URL from /v1?q=*** b&k=***"},
		{"Node", `Headers.append: "a "hunter2" is an invalid header value.`, "Headers.append: *** is an invalid header value."},
		{"Node", "Headers.append: \"hunter2\n\" is an invalid header value.", "Headers.append: ***"},
		{"Node", `Header name must be a valid HTTP token ["X-Key: hunter2"]`, "Header name must be a valid HTTP token [***"},
		{"Node", `Invalid value "hunter2" for header "X-Key"`, `Invalid value *** for header "X-Key"`},
		{"node-fetch", "hunter2 is not a legal HTTP header value", "*** is not a legal HTTP header value"},
		{"Go", `parse "amqp://app:hunter2": invalid port ":hunter2" after host`, `parse "amqp://app:***": invalid port *** after host`},
		{"Go", `Get "http://app:***@Hunter2/x@db/": dial tcp hunter2:80: refused`, `Get "http://***@db/": dial tcp ***:80: refused`},
		{"Go", `Get "http://app:12/hunter2@db/": dial tcp app:12: refused`, `Get "http://app:12/***@db/": dial tcp app:12: refused`},
		{"Go", `parse "http://app:a%hunter2@db/": invalid URL escape "%hu"`, `parse "http://***@db/": invalid URL escape ***`},
	} {
		assert.Equal(t, "E: "+c.want, New("E", c.message).Text, c.library)
	}
}

func TestAddressesWithoutASecretStay(t *testing.T) {
	for _, message := range []string{
		"Not Found for url: https://crm.internal/v1/users/ada@example.org/orders",
		"Not Found for url: https://crm.internal:8443/img/logo@2x.png",
		"cannot import file:///app/node_modules/@shop/orders",
		"Not Found for url: http://localhost:5984/users/ada@example.org",
		"Not Found for url: http://[fe80::1]:5984/users/ada@example.org",
		"Error:https://registry.internal/@shop/orders",
		"no answer from http://db:5984: tell ada@example.org",
		"no primary in (mongodb://a:27017,b:27017/shop)",
		`{"url":"http://db:5984","mail":"ada@example.org"}`,
		"cannot clone git@git.internal:shop/orders.git",
		"see https://docs.internal/errors#e17. Is it up?",
		"HTTPConnectionPool(host='db', port=5984): Read timed out. (read timeout=1)",
		`connection to server at "db" (10.0.0.1), port 5432 failed: FATAL:  role "app" does not exist`,
		`net/http: invalid header field value for "X-Key"`,
		`Invalid character in header content ["X-Key"]`,
	} {
		assert.Equal(t, "E: "+message, New("E", message).Text)
	}
}

func TestNameWithAColonHidesNoOtherWord(t *testing.T) {
	const denied = "An error occurred (AccessDenied) when calling the GetObject operation: "
	for _, rest := range []string{
		"User: arn:aws:iam::123456789012:user/orders-worker is not authorized to perform: s3:GetObject on resource: arn:aws:s3:::orders/7",
		"User: arn:aws:sts::123456789012:assumed-role/GetObject/ada@example.org is not authorized",
	} {
		// The worker may have cut the text anywhere.
		for kept := range len(rest) + 1 {
			errorType := "ClientError" + strings.Repeat("x", max(0, MaxBytes-len("ClientError: ")-len(denied)-kept-len(ellipsis)))
			if len(errorType) > maxTypeBytes {
				continue
			}
			assert.Contains(t, New(errorType, denied+rest[:kept]+ellipsis).Text, denied)
		}
	}
}

func pick(random *rand.Rand, texts ...string) string { return texts[random.IntN(len(texts))] }

// inMessage puts an address into a message in one of the ways of libraries.
func inMessage(random *rand.Rand, address string) string {
	return pick(random, "failed for url: "+address, "url: "+address+" (retried)", "no adapter for '"+address+"'", "Get "+strconv.Quote(address)+": EOF")
}

func TestUserinfoIsMaskedAndHostIsKept(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	for range 2000 {
		password := "hunter2"
		for range random.IntN(4) {
			password += pick(random, "/", "?", "#", "@", ":", "%", "[", "]", `\`, "&", ";", "!", "ü") + pick(random, "", "hunter2")
		}
		host := pick(random, "db.internal", "db.internal:5984", "db:5984", "10.0.0.1", "[::1]:5984")
		message := inMessage(random, pick(random, "amqp://", "https://", "")+"app:"+password+"@"+host+pick(random, "", "/shop", "/?k=hunter2"))

		shown := New("E", message).Text

		require.NotContains(t, shown, "hunter2", message)
		// A password can look like a host with a query, or like a scheme.
		if !strings.Contains(password, "://") && (!strings.Contains(password, "@") || !strings.Contains(password, "?")) {
			require.Contains(t, shown, "@"+host, message)
		}
	}
}

func TestQueryValuesAreMaskedAndHostIsKept(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	for range 2000 {
		origin := pick(random, "https://crm.internal", "http://crm", "http://couchdb:5984", "http://10.0.0.1:80", "")
		address := origin + pick(random, "/", "/users/ada@example.org", "/logo@2x.png", "/org.couchdb.user:ada@example.org")
		for separator, n := "?", 1+random.IntN(3); n > 0; separator, n = "&", n-1 {
			address += separator + pick(random, "k", "a[0]", "x-y") + "=" + pick(random, "", "a@", "a/", "a?", "a;", "a:", "a=") + "hunter2"
		}
		message := inMessage(random, address)

		shown := New("E", message).Text

		require.NotContains(t, shown, "hunter2", message)
		require.Contains(t, shown, origin+"/", message)
	}
}

func TestTruncationRevealsNoUnparsableUserinfo(t *testing.T) {
	for _, message := range []string{"amqp://app:my hunter2@mq", "'app:my hunter2@mq'", "amqp://app:a/hunter2@mq", "/v1?k=hunter2"} {
		for kept := range len(message) + 1 {
			filler := strings.Repeat("x", MaxBytes-len("E: ")-len(ellipsis)-kept-1) + " "
			assert.NotContains(t, New("E", filler+message[:kept]+ellipsis).Text, "hun")
		}
	}
}

// FuzzPasswordThatGoCannotParse lets the real parser word the error.
func FuzzPasswordThatGoCannotParse(f *testing.F) {
	for _, middle := range []string{"/", "#", "?", " ", "%", "\n", `"/`, "@x/%", ":x/"} {
		f.Add(middle)
	}
	f.Fuzz(func(t *testing.T, middle string) {
		// Masking takes quadratic time, and the fuzzer takes an input of several kilobytes for a hang.
		middle = middle[:min(len(middle), MaxBytes)]
		if _, err := url.Parse("amqp://app:hunter2" + middle + "hunter2@mq:5672/"); err != nil {
			assert.NotContains(t, New("*url.Error", err.Error()).Text, "hunter2", err)
		}
	})
}
