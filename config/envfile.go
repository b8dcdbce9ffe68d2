package config

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxEnvFile bounds the size of an env file, and also the bytes that ${NAME} expansions add.
const maxEnvFile = 1 << 20

// Lookup returns the value of a variable in an environment of the form of [os.Environ]. The last entry that is not empty
// applies.
func Lookup(environ []string, name string) string {
	for _, v := range slices.Backward(environ) {
		if value, ok := strings.CutPrefix(v, name+"="); ok && value != "" {
			return value
		}
	}
	return ""
}

// WithEnvFiles adds the variables of env files to an environment. The environment wins over the files, and a later line
// over an earlier one. The error is an [*Error]. It names file and line, and never a value.
func WithEnvFiles(environ []string, paths ...string) ([]string, error) {
	return (&envFiles{environ: environ}).read(paths...)
}

// ParseEnvFile returns the variables of one env file. ${NAME} takes a default while no line has set that variable.
func ParseEnvFile(path string, defaults map[string]string) ([]string, error) {
	return (&envFiles{defaults: defaults}).read(path)
}

func (f *envFiles) read(paths ...string) ([]string, error) {
	f.values = map[string]string{}
	for _, path := range paths {
		raw, err := readEnvFile(path)
		if err == nil {
			err = f.parse(raw)
		}
		if err != nil {
			return nil, &Error{Problems: []string{fmt.Sprintf("env file %s: %v", path, err)}}
		}
	}
	out := slices.DeleteFunc(slices.Clone(f.environ), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		_, filled := f.values[name]
		return filled
	})
	for _, name := range f.names {
		out = append(out, name+"="+f.values[name])
	}
	return out, nil
}

// readEnvFile reads a file, which may be a pipe.
func readEnvFile(path string) ([]byte, error) {
	// In a container, standard input may be a pipe of another user, which this process cannot open again.
	file := os.Stdin
	if path != "/dev/stdin" {
		var err error
		if file, err = os.Open(path); err != nil {
			return nil, fmt.Errorf("cannot be read: %s", reason(err))
		}
		defer func() { _ = file.Close() }()
	}
	raw, err := io.ReadAll(io.LimitReader(file, maxEnvFile+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot be read: %s", reason(err))
	case len(raw) > maxEnvFile:
		return nil, fmt.Errorf("is longer than %d bytes", maxEnvFile)
	}
	return raw, nil
}

// envFiles collects the variables of env files. It parses the syntax that shells, systemd and dotenv libraries share.
// Those libraries are not used, because they drop a "$word" from a password and quote the file in their errors.
type envFiles struct {
	environ []string
	// defaults are only for ${NAME}.
	defaults map[string]string
	// names are in the order of the files.
	names  []string
	values map[string]string
	// expanded counts the bytes that ${NAME} have added.
	expanded int
}

var (
	// assignment matches a line up to its value.
	assignment = regexp.MustCompile(`^(?:export[\t\pZ]+)?([A-Za-z_][\w.-]*)[\t\pZ]*=`)
	// quotedValue matches a value in quotes, which may have several lines, and the rest of its last line.
	quotedValue = regexp.MustCompile(`^[\t\pZ]*('[^']*'|"(?s:[^"\\]|\\.)*")[\t\pZ]*(?:#.*)?(?:\n|$)`)
	comment     = regexp.MustCompile(`[\t\pZ]#.*`)
	// secondSetting matches a setting that a shell would read from the same line.
	secondSetting = regexp.MustCompile(`\s` + Prefix + `\w+=`)
	// expansionPattern matches the escapes and expansions that apply outside single quotes.
	expansionPattern = regexp.MustCompile(`\\["\\$]|\$\{[^}]*\}?|\$\(|\$\w+`)
)

// NormalizeText returns a file as editors save it, in UTF-8 or with a byte order mark in UTF-16, as UTF-8 with the line ends of Unix.
func NormalizeText(raw string) string {
	text, _, _ := transform.String(utf.BOMOverride(encoding.Nop.NewDecoder()), raw) // the decoders replace what they cannot read
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
}

// parse reads the text of one file.
func (f *envFiles) parse(raw []byte) error {
	text := NormalizeText(string(raw))
	if strings.ContainsRune(text, 0) {
		return errors.New("is not text; save it as UTF-8")
	}
	for rest := text; ; {
		if rest = strings.TrimLeftFunc(rest, isInvisible); rest == "" {
			return nil
		}
		next, err := f.line(rest)
		if err != nil {
			return fmt.Errorf("line %d: %w", 1+strings.Count(text[:len(text)-len(rest)], "\n"), err)
		}
		rest = next
	}
}

// isInvisible reports whether a character is white space, or an invisible character that editors and browsers leave in a
// text.
func isInvisible(r rune) bool {
	return unicode.IsSpace(r) || r == '\uFEFF' || r == '\u200B' || r == '\x1A'
}

// line parses the comment or assignment at the start of text, and returns the rest.
func (f *envFiles) line(text string) (rest string, err error) {
	if text[0] == '#' || text[0] == ';' {
		_, rest, _ = strings.Cut(text, "\n")
		return rest, nil
	}
	m := assignment.FindStringSubmatch(text)
	if m == nil {
		return "", errors.New("must be NAME=value, or a comment that begins with #")
	}
	name := m[1]
	if upper := strings.ToUpper(name); upper != name && strings.HasPrefix(upper, Prefix) {
		return "", fmt.Errorf("%s must be in capitals", name)
	}
	value, rest, err := f.value(text[len(m[0]):])
	switch {
	case err != nil:
		return "", fmt.Errorf("%s %w", name, err)
	case !utf8.ValidString(value):
		return "", fmt.Errorf("%s is not UTF-8; save the file as UTF-8", name)
	case Lookup(f.environ, name) != "":
		return rest, nil
	}
	if _, again := f.values[name]; !again {
		f.names = append(f.names, name)
	}
	f.values[name] = value
	return rest, nil
}

// value parses the value at the start of text, and returns the rest.
func (f *envFiles) value(text string) (value, rest string, err error) {
	if m := quotedValue.FindStringSubmatch(text); m != nil {
		if value = m[1][1 : len(m[1])-1]; m[1][0] == '"' {
			value, err = f.expand(value)
		}
		return value, text[len(m[0]):], err
	}
	value, rest, _ = strings.Cut(text, "\n")
	value = strings.TrimFunc(comment.ReplaceAllString(value, ""), isInvisible)
	switch first, _ := utf8.DecodeRuneInString(value); {
	case first == '"' || first == '\'':
		return "", "", errors.New("has a quote that is not closed, or text after its closing quote")
	case unicode.Is(unicode.Quotation_Mark, first):
		return "", "", errors.New(`has typographic quotes; use " or '`)
	case strings.HasSuffix(value, `\`):
		return "", "", errors.New("ends with a backslash; write the value in one line, or in single quotes")
	case secondSetting.MatchString(value):
		return "", "", errors.New("is followed by another setting; write one setting per line")
	}
	value, err = f.expand(value)
	return value, rest, err
}

// expand replaces ${NAME}, ${NAME:-default} and escapes. "$word" stays, because it may be part of a password. It is an
// error if a variable of that name is set.
func (f *envFiles) expand(value string) (string, error) {
	var problem string
	value = expansionPattern.ReplaceAllStringFunc(value, func(s string) string {
		name, fallback, optional := strings.Cut(strings.Trim(s, "${}"), ":-")
		found := cmp.Or(f.values[name], Lookup(f.environ, name), f.defaults[name])
		switch {
		case s[0] == '\\':
			return s[1:]
		case s == "$(":
			problem = "has $(...), but no command is run here"
		case s[1] != '{' && found != "":
			problem = "has $NAME of a variable that is set; write ${NAME} for its value"
		case s[1] != '{':
		case !strings.HasSuffix(s, "}") || strings.Contains(fallback, "${"):
			problem = "has ${ that is not closed, or is inside another one"
		case found == "" && optional:
			return fallback
		case found == "":
			problem = "has ${NAME} of a variable that is not set"
		case f.expanded+len(found) > maxEnvFile:
			problem = fmt.Sprintf("has ${NAME} that add more than %d bytes", maxEnvFile)
		default:
			f.expanded += len(found)
			return found
		}
		return s
	})
	if problem != "" {
		return "", errors.New(problem + "; in single quotes the text stays as it is")
	}
	return value, nil
}

// EnvLine returns the line of an env file that sets a variable.
func EnvLine(name, value string) string {
	return name + `="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`).Replace(value) + "\"\n"
}
