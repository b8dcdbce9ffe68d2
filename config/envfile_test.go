package config

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// parsed reads the text of an env file in an environment with HOME.
func parsed(text string) (map[string]string, error) {
	f := &envFiles{environ: []string{"HOME=/home/a"}, values: map[string]string{}}
	err := f.parse([]byte(text))
	return f.values, err
}

func TestEnvFileAcceptsCommonFormats(t *testing.T) {
	for text, want := range map[string]string{
		"A=b":                             "b",
		"\uFEFFA=b\r\n":                   "b",
		"\xff\xfeA\x00=\x00\xe9\x00":      "é",
		"\xfe\xff\x00A\x00=\x00b":         "b",
		"# caf\xe9\r; x\r\rA=b\rB=c":      "b",
		"\texport A\u00a0= b c \t# why\n": "b c",
		"A=b#c=d":                         "b#c=d",
		"A=x\nA= # none\nB=c":             "",
		`A = " b # \"c\" " # why`:         ` b # "c" `,
		"A='${HOME}\n\\'":                 "${HOME}\n\\",
		"A=pa$word$":                      "pa$word$",
		"B=b\nA=${HOME}/${B}/${C:-c}":     "/home/a/b/c",
		`A="\${HOME}"`:                    "${HOME}",
	} {
		if got, err := parsed(text); err != nil || got["A"] != want {
			t.Errorf("%q is read as %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestEnvFileErrorsOmitValues(t *testing.T) {
	for text, want := range map[string]string{
		"A=b\r\n\r\nsecret":              "line 3: must be NAME=value",
		"A='\n'\nB=\"secret":             "line 3: B has an unclosed quote",
		`A="secret"x`:                    "closing quote",
		"A=“secret”":                     "typographic",
		"A=secret\\\nb":                  "backslash",
		"export A=secret FENCERIDER_B=c": "one setting per line",
		"fencerider_mode=secret":         "upper case",
		"A=${secret}":                    "not set",
		"A=${HOME":                       "unclosed or nested",
		"A=$HOME/secret":                 "write ${NAME}",
		"A=$(cat secret)":                "command substitution",
		"A=secret\xe9":                   "not valid UTF-8",
		"A\x00=\x00":                     "not a text file",

		"A=secret\n" + strings.Repeat("A=${A}${A}\n", 40): "more than 1048576 bytes",
	} {
		if _, err := parsed(text); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v; want %q", text, err, want)
		}
	}
}

func TestLaterEnvFilesAndEnvironmentTakePrecedence(t *testing.T) {
	var paths []string
	for _, text := range []string{"A=1\nB=1\nC=1\nD=1", "A=2\nB=2"} {
		paths = append(paths, filepath.Join(t.TempDir(), "env"))
		require.NoError(t, os.WriteFile(paths[len(paths)-1], []byte(text), 0o600))
	}
	if got, err := WithEnvFiles([]string{"A=3", "D="}, paths...); assert.NoError(t, err) {
		assert.Equal(t, []string{"A=3", "B=2", "C=1", "D=1"}, got)
	}
	_, err := WithEnvFiles(nil, "/dev/zero")
	assert.ErrorContains(t, err, "/dev/zero: is larger")
}

func TestEnvFileKeepsEveryValueThatWasQuoted(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	pieces := []string{"a", " ", "\n", "#", "'", `"`, `\`, "$", "{", "}", "(", "HOME", "=", "é"}
	for range 2000 {
		var value strings.Builder
		for range r.IntN(10) {
			value.WriteString(pieces[r.IntN(len(pieces))])
		}
		if got, err := parsed(EnvLine("A", value.String()) + "B=b"); err != nil || got["A"] != value.String() || got["B"] != "b" {
			t.Fatalf("%q is read as %q, %v", value.String(), got, err)
		}
	}
}

func FuzzEnvFile(f *testing.F) {
	f.Add("export A='b' # c\r\nB=\"${A:-d}\\\"\"")
	f.Fuzz(func(t *testing.T, text string) {
		values, _ := parsed(text)
		for name, value := range values {
			if again, err := parsed(EnvLine(name, value)); err != nil || again[name] != value {
				t.Errorf("%s=%q is read again as %q, %v", name, value, again, err)
			}
		}
	})
}
