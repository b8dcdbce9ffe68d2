package couchdb

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNetrcGivesTheLoginOfItsHost(t *testing.T) {
	const file = "# machine db login comment\nmachine other login a password machine\n" +
		"machine DB\n\tlogin first\n\tpassword #1\nmachine db password 2 login second\ndefault login any password \"a b\""

	for asked, want := range map[[2]string]User{
		{"db", ""}: {"first", "#1"}, {"db", "second"}: {"second", "2"}, {"other", ""}: {"a", "machine"}, {"new", ""}: {"any", "a b"},
		{"db", "third"}: {},
	} {
		got, found := NetrcLogin(file, asked[0], asked[1])

		assert.Equal(t, want, got, asked)
		assert.Equal(t, want != User{}, found, asked)
	}
}

func checkQuotedPassword(t *testing.T, password string) {
	t.Helper()
	escaped := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(password)

	got, _ := NetrcLogin(fmt.Sprintf("machine db login admin password \"%s\"\nmachine other login a password b", escaped), "db", "")

	require.Equal(t, User{"admin", password}, got)
}

func TestNetrcReadsEveryQuotedPassword(t *testing.T) {
	random, parts := rand.New(rand.NewPCG(1, 1)), []string{`"`, `\`, "n", "\n", " ", "#", "machine", "ü"}
	for range 2000 {
		var password strings.Builder
		for range random.IntN(8) {
			password.WriteString(parts[random.IntN(len(parts))])
		}
		checkQuotedPassword(t, password.String())
	}
}

func FuzzNetrc(f *testing.F) {
	f.Add(`machine db login "a password`)
	f.Fuzz(func(t *testing.T, text string) {
		login, found := NetrcLogin(text, "db", "")
		require.Equal(t, found, login.Name != "")
		checkQuotedPassword(t, text)
	})
}
