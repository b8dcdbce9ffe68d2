package joberror

import (
	"math/rand/v2"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// withSecrets has messages in which hunter2 is a secret, and what is kept of each.
var withSecrets = map[string]string{
	"no route to amqp://app:hunter2@mq:5672/":            "no route to amqp://***@mq:5672/",
	"redis://:hunter2@cache is down":                     "redis://***@cache is down",
	"git clone https://hunter2@example.org/a.git":        "git clone https://***@example.org/a.git",
	"postgres://app:p@ss/hunter2@db/shop":                "postgres://***@db/shop",
	"open app:hunter2@tcp(db:3306)/shop":                 "open ***@tcp(db:3306)/shop",
	"host=db password=hunter2 user=app":                  "host=db password=*** user=app",
	"GET /v1?access_token=hunter2&page=2":                "GET /v1?access_token=***&page=***",
	"GET /v1?key=hunter2&sig=hunter2":                    "GET /v1?key=***&sig=***",
	`{"apiKey": "my \" hunter2", "id": 7}`:               `{"apiKey": ***, "id": 7}`,
	`{'DB_PASSWORD': b'my hunter2'}`:                     `{'DB_PASSWORD': ***}`,
	"AWS_SECRET_ACCESS_KEY = hunter2":                    "AWS_SECRET_ACCESS_KEY = ***",
	"DB_PASS=hunter2":                                    "DB_PASS=***",
	"Server=db;Pwd=hunter2":                              "Server=db;Pwd=***",
	"Authorization: Bearer hunter2":                      "Authorization: ***",
	"Authorization: Token hunter2 is refused":            "Authorization: *** is refused",
	"authorization: basic hunter2":                       "authorization: ***",
	"Cookie: theme=dark; sid=hunter2 is refused":         "Cookie: *** is refused",
	"[('Authorization', 'Token hunter2')]":               "[('Authorization', ***)]",
	`body "{\"password\":\"my hunter2\"}"`:               `body "{\"password\":***}"`,
	`{"secretKey": "hunter2", "id": 7}`:                  `{"secretKey": ***, "id": 7}`,
	"{User:app SecretKey:hunter2 Port:1}":                "{User:app SecretKey:*** Port:1}",
	"ENCRYPTION_KEY=hunter2":                             "ENCRYPTION_KEY=***",
	`{"user":"app","pass":"hunter2"}`:                    `{"user":"app","pass":***}`,
	"get(auth=('app', 'hunter2'), timeout=5)":            "get(auth=***, timeout=5)",
	"<password>hunter2</password>":                       "<password>***</password>",
	"Command failed: curl -s -u app:hunter2 db":          "Command failed: curl -s -u *** db",
	"Command '['curl', '--user', 'app:hunter2']' failed": "Command '['curl', '--user', '***']' failed",
	"Command '['dump', '--password', 'hunter2']' failed": "Command '['dump', '--password', ***]' failed",
	"Authorization=abc X-Api-Key: hunter2":               "Authorization=*** ***",
	"cookie: a=b; token: hunter2":                        "cookie: *** ***",
	`Authorization: Token token="my hunter2"`:            "Authorization: ***",
	"Basic password: hunter2":                            "Basic ***: ***",
	"map[Authorization:[Token hunter2]]":                 "map[Authorization:***",
	"{ user: 'app', pass: 'hunter2' }":                   "{ user: 'app', pass: *** }",
	"{ auth: 'app:hunter2', port: 1 }":                   "{ auth: ***, port: 1 }",
	"curl -uapp:hunter2 db":                              "curl -u*** db",
	"curl --user=app:hunter2 db":                         "curl --user=*** db",
	"mysql -u app -phunter2 shop":                        "mysql -u app -p*** shop",
	"https://x-token:hunter2@git/a.git is gone":          "https://***@git/a.git is gone",
	`{"url":"https://token:a@h","password": "hunter2"}`:  `{"url":"https://***@h","password": ***}`,
	"postgres://db/shop?password=a@hunter2 is down":      "postgres://db/shop?password=*** is down",
	`{"url":"http://h","password":"a@hunter2"}`:          `{"url":"http://h","password":***}`,
	"Url=sb://h/;Pwd=a@hunter2 is wrong":                 "Url=sb://h/*** is wrong",
	`{"u":"//a?token=c","password":"my hunter2"}`:        `{"u":"//a?token=***}`,
	"mysql -p,hunter2 shop":                              "mysql -p*** shop",
	`["curl","-u","app:hunter2"]`:                        `["curl","-u","***"]`,
	"curl -H 'X: a -update' -u app:hunter2":              "curl -H 'X: a -u***' -u ***",
	`curl --user="app:hunter2" db`:                       `curl --user="***" db`,
	"mysql -p'hunter2' shop":                             "mysql -p'***' shop",
	"get(auth=('app', 'a)hunter2'))":                     "get(auth=***)",
	"dump --token hunter2 failed":                        "dump --token *** failed",
}

func TestSecretsOfKnownFormsAreMasked(t *testing.T) {
	for message, want := range withSecrets {
		assert.Equal(t, "OSError: "+want, New("OSError", message).Text)
	}
}

func TestOrdinaryMessagesStay(t *testing.T) {
	for _, message := range []string{
		"no customer for ada@example.org",
		"403 Client Error: Forbidden for url: http://localhost:5984/orders/7",
		"Unexpected token '<' in JSON",
		"the password is wrong",
		"duplicate key: order-7, key=7, tokens: 12, author=Ada",
		"größer als 5 €",
		"missing fields: ['password', 'email']",
		"python -u job.py failed, second pass: 3 rows",
	} {
		assert.Equal(t, "ValueError: "+message, New("ValueError", message).Text)
	}
}

func TestErrorIsOneLineWithAType(t *testing.T) {
	assert.Equal(t, "KeyError: first [31m line", New("KeyError", "\n first\x1b[31m\tline\r\nsecond").Text)
	assert.Equal(t, "KeyError", New("KeyError", " ").Text)
	assert.Equal(t, "Error: no type", New("", "no type").Text)
}

func TestTruncationRevealsNoSecret(t *testing.T) {
	for message := range withSecrets {
		if strings.Contains(message, "@tcp") || strings.Contains(message, "p@ss") {
			continue // only the text behind such a login shows that it is one
		}
		for kept := range len(message) + 1 {
			filler := strings.Repeat("x", MaxBytes-len("E: ")-len(ellipsis)-kept-1) + " "
			assert.NotContains(t, New("E", filler+message[:kept]+ellipsis).Text, "hun", "cut by the library")
			assert.NotContains(t, New("E", filler+message).Text, "hun", "cut by the sidecar")
		}
	}
}

func assertStorable(t *testing.T, errorType, message string) {
	t.Helper()
	e := New(errorType, message)
	assert.LessOrEqual(t, len(e.Text), MaxBytes)
	assert.True(t, e.Type != "" && strings.HasPrefix(e.Text, e.Type), e)
	assert.True(t, utf8.ValidString(e.Text) && !strings.ContainsFunc(e.Text, unicode.IsControl), e)
}

func TestEveryErrorIsBoundedAndPrintable(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	pieces := []string{"a", "ü", "😀", "\xff", "\n", "\x1b", " ", "token=", "'", "://", "@"}
	text := func() (all string) {
		for range random.IntN(200) {
			all += pieces[random.IntN(len(pieces))]
		}
		return all
	}
	for range 500 {
		assertStorable(t, text(), strings.ReplaceAll(text(), "\n", ""))
	}
}

func FuzzNew(f *testing.F) {
	f.Add("ValueError", "amqp://app:hunter2@mq password='a\n")
	f.Fuzz(assertStorable)
}
