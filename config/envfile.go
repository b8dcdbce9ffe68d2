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

// maxEnvFile is the maximum size of an env file in bytes. It also limits the total number of bytes
// that ${NAME} expansions can add.
const maxEnvFile = 1 << 20

// Lookup returns the value of a variable in environ, which has the format of [os.Environ]. If the
// variable appears more than once, the last non-empty value is returned.
func Lookup(environ []string, name string) string {
	for _, v := range slices.Backward(environ) {
		if value, ok := strings.CutPrefix(v, name+"="); ok && value != "" {
			return value
		}
	}
	return ""
}

// WithEnvFiles returns environ with the variables from the given env files added. Variables in
// environ take precedence over the files, and later lines take precedence over earlier ones. Any
// error is an [*Error] that includes the file and line, but never a variable's value.
func WithEnvFiles(environ []string, paths ...string) ([]string, error) {
	return (&envFiles{environ: environ}).read(paths...)
}

// ParseEnvFile returns the variables that one env file sets. A ${NAME} reference expands to
// defaults[NAME] unless an earlier line has set NAME.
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

// readEnvFile reads an env file of at most maxEnvFile bytes. The file may be a pipe.
func readEnvFile(path string) ([]byte, error) {
	// Read os.Stdin directly instead of opening /dev/stdin. In a container, standard input may be a
	// pipe owned by another user, which this process can't reopen.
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
		return nil, fmt.Errorf("is larger than the limit of %d bytes", maxEnvFile)
	}
	return raw, nil
}

// envFiles parses env files and collects their variables. It supports the syntax that shells,
// systemd and dotenv libraries have in common. We don't use an existing dotenv library, because
// those drop "$word" from passwords and include file content in their error messages.
type envFiles struct {
	environ []string
	// defaults provides fallback values for ${NAME} references. They aren't included in the result.
	defaults map[string]string
	// names lists the variables in the order in which they first appear in the files.
	names  []string
	values map[string]string
	// expanded is the total number of bytes that ${NAME} expansions have added so far.
	expanded int
}

var (
	// assignment matches the start of an assignment, up to and including the "=".
	assignment = regexp.MustCompile(`^(?:export[\t\pZ]+)?([A-Za-z_][\w.-]*)[\t\pZ]*=`)
	// quotedValue matches a quoted value, which may span several lines, and any comment after the
	// closing quote.
	quotedValue = regexp.MustCompile(`^[\t\pZ]*('[^']*'|"(?s:[^"\\]|\\.)*")[\t\pZ]*(?:#.*)?(?:\n|$)`)
	comment     = regexp.MustCompile(`[\t\pZ]#.*`)
	// secondSetting matches a second FENCERIDER_ assignment on the same line, which a shell would
	// accept but this parser doesn't.
	secondSetting = regexp.MustCompile(`\s` + Prefix + `\w+=`)
	// expansionPattern matches the backslash escapes and $ expansions that are processed outside
	// single quotes.
	expansionPattern = regexp.MustCompile(`\\["\\$]|\$\{[^}]*\}?|\$\(|\$\w+`)
)

// NormalizeText converts the content of a text file to UTF-8 with Unix line endings. The input can
// be UTF-8, or UTF-16 with a byte order mark.
func NormalizeText(raw string) string {
	// The decoders replace invalid input instead of returning an error.
	text, _, _ := transform.String(utf.BOMOverride(encoding.Nop.NewDecoder()), raw)
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
}

// parse parses the content of one env file and adds its variables to f.
func (f *envFiles) parse(raw []byte) error {
	text := NormalizeText(string(raw))
	if strings.ContainsRune(text, 0) {
		return errors.New("is not a text file; save it as UTF-8")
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

// isInvisible reports whether r is white space, or one of the invisible characters that editors and
// browsers sometimes insert into text.
func isInvisible(r rune) bool {
	return unicode.IsSpace(r) || r == '\uFEFF' || r == '\u200B' || r == '\x1A'
}

// line parses the comment or assignment at the start of text, and returns the remaining text.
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
		return "", fmt.Errorf("%s must be written in upper case", name)
	}
	value, rest, err := f.value(text[len(m[0]):])
	switch {
	case err != nil:
		return "", fmt.Errorf("%s %w", name, err)
	case !utf8.ValidString(value):
		return "", fmt.Errorf("%s is not valid UTF-8; save the file as UTF-8", name)
	case Lookup(f.environ, name) != "":
		return rest, nil
	}
	if _, again := f.values[name]; !again {
		f.names = append(f.names, name)
	}
	f.values[name] = value
	return rest, nil
}

// value parses the quoted or unquoted value at the start of text, and also returns the remaining
// text.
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
		return "", "", errors.New("has an unclosed quote, or text after its closing quote")
	case unicode.Is(unicode.Quotation_Mark, first):
		return "", "", errors.New(`has typographic (curly) quotes; use " or ' instead`)
	case strings.HasSuffix(value, `\`):
		return "", "", errors.New("ends with a backslash, but line continuation is not supported; " +
			"write the value on one line, or in single quotes")
	case secondSetting.MatchString(value):
		return "", "", errors.New("is followed by another setting; write one setting per line")
	}
	value, err = f.expand(value)
	return value, rest, err
}

// expand processes ${NAME}, ${NAME:-default} and backslash escapes in value. A bare "$word" is left
// unchanged, because it may be part of a password. If a variable named "word" is set, however, the
// intent is ambiguous and expand returns an error.
func (f *envFiles) expand(value string) (string, error) {
	var problem string
	value = expansionPattern.ReplaceAllStringFunc(value, func(s string) string {
		name, fallback, optional := strings.Cut(strings.Trim(s, "${}"), ":-")
		found := cmp.Or(f.values[name], Lookup(f.environ, name), f.defaults[name])
		switch {
		case s[0] == '\\':
			return s[1:]
		case s == "$(":
			problem = "contains $(...), but command substitution is not supported"
		case s[1] != '{' && found != "":
			problem = "refers to a variable as $NAME without braces; write ${NAME} to insert its value"
		case s[1] != '{':
		case !strings.HasSuffix(s, "}") || strings.Contains(fallback, "${"):
			problem = "contains an unclosed or nested ${"
		case found == "" && optional:
			return fallback
		case found == "":
			problem = "contains a ${NAME} reference to a variable that is not set"
		case f.expanded+len(found) > maxEnvFile:
			problem = fmt.Sprintf("contains ${NAME} references that expand to more than %d bytes", maxEnvFile)
		default:
			f.expanded += len(found)
			return found
		}
		return s
	})
	if problem != "" {
		return "", errors.New(problem + "; to use the text literally, put the value in single quotes")
	}
	return value, nil
}

// EnvLine formats a variable as a line of an env file, quoting and escaping the value.
func EnvLine(name, value string) string {
	return name + `="` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, `$`, `\$`).Replace(value) + "\"\n"
}
