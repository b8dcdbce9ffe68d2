package inject

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxInput is the maximum size of one input file, in bytes.
const maxInput = 32 << 20

var (
	separator = regexp.MustCompile(`(?m)^---(?:[ \t]*\n|[ \t]+|\z)`)
	// markers matches %YAML directives and "..." end-of-document lines, which can be dropped
	// because each document is parsed separately.
	markers = regexp.MustCompile(`(?m)^(?:%YAML 1\.[12]|\.\.\.)[ \t]*$`)
	// firstList matches a "containers:" list and captures the indentation of the key and of its
	// first item, so that the output can use the same list style.
	firstList = regexp.MustCompile(`(?m)^( *)containers:.*\n(?: *(?:#.*)?\n)*( *)- `)
)

// readDocuments splits a YAML or JSON file into YAML documents. It accepts UTF-16 and CRLF line
// endings, because that is how Windows saves redirected kubectl output.
func readDocuments(r io.Reader) ([]string, error) {
	b, err := io.ReadAll(io.LimitReader(transform.NewReader(r, unicode.BOMOverride(transform.Nop)), maxInput+1))
	switch {
	case err != nil:
		return nil, err
	case len(b) > maxInput:
		return nil, fmt.Errorf("the input is larger than the limit of %d MiB", maxInput>>20)
	case !utf8.Valid(b):
		return nil, errors.New("the input is not valid UTF-8; save the file as UTF-8")
	}
	all := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(b))
	var documents []string
	for _, part := range separator.Split(markers.ReplaceAllString(all, ""), -1) {
		documents = append(documents, fromJSON(part)...)
	}
	return documents, nil
}

// fromJSON converts each JSON object in part into a YAML document. If part isn't JSON, it is
// returned unchanged.
func fromJSON(part string) []string {
	var documents []string
	for objects := json.NewDecoder(strings.NewReader(part)); ; {
		objects.UseNumber()
		var object, value map[string]any
		err := objects.Decode(&object)
		if errors.Is(err, io.EOF) && len(documents) > 0 {
			return documents
		}
		// Re-encode the object, because Go's JSON encoder uses only escapes that are also valid in
		// YAML. Decoding the result as YAML keeps integers from turning into floats.
		b, _ := json.Marshal(object)
		if err != nil || yaml.Unmarshal(b, &value) != nil {
			return []string{part}
		}
		if b, err = yaml.Marshal(value); err != nil {
			return []string{part}
		}
		documents = append(documents, string(b))
	}
}

// parseDocument parses one YAML document. linesBefore is the number of lines that precede it in the
// file, and corrects the line numbers in errors. It returns the zero node if the document contains
// only comments.
func parseDocument(source string, linesBefore int) (node, error) {
	read := func(s string) (node, error) {
		var doc, more yaml.Node
		decoder := yaml.NewDecoder(strings.NewReader(s))
		if err := decoder.Decode(&doc); errors.Is(err, io.EOF) {
			return node{}, nil
		} else if err != nil {
			return node{}, err
		}
		if err := decoder.Decode(&more); !errors.Is(err, io.EOF) {
			return node{}, errors.Join(errors.New("unexpected text after the end of a YAML document; "+
				"check the indentation, or separate documents with ---"), err)
		}
		return expand(node{&doc})
	}
	doc, err := read(source)
	if err != nil {
		// Parse again with leading blank lines, so that the error's line number is relative to the
		// file and not to this document.
		if _, inFile := read(strings.Repeat("\n", linesBefore) + source); inFile != nil {
			err = inFile
		}
	}
	return doc, err
}

// withLikelyCause adds a hint to a YAML parse error if source contains a common mistake, such as
// tabs or unrendered Helm templates.
func withLikelyCause(err error, source string) error {
	for _, c := range []struct{ text, advice string }{
		{"\n\t", "indent YAML with spaces instead of tabs"},
		{"\u00a0", "replace the non-breaking spaces (U+00A0) with ordinary spaces"},
		{"\n```", "remove the Markdown code fences (```)"},
		{"{{", "if this is a Helm chart template, render it with `helm template` first"},
	} {
		if strings.Contains("\n"+source, c.text) {
			return fmt.Errorf("%w; %s", err, c.advice)
		}
	}
	return err
}

// format encodes doc as YAML, indenting lists the same way as source does. It fails if the encoded
// text wouldn't parse back to the same values.
func format(doc node, source string) (string, error) {
	// Use block style at the top level, because kubectl parses input that starts with a brace as
	// JSON.
	doc.Content[0].Style = 0
	doc.walk(func(n node) {
		switch {
		case n.Style&yaml.FoldedStyle != 0:
			// Avoid the folded style, in which the encoder inserts extra newlines.
			n.Style = yaml.LiteralStyle
		case n.is(yaml.MappingNode):
			// Move a trailing comment from a block value to its key, because the encoder would
			// otherwise drop the comment.
			for i := 0; i < len(n.Content); i += 2 {
				if key, value := n.Content[i], n.Content[i+1]; len(value.Content) > 0 && value.Style == 0 && key.LineComment == "" {
					key.LineComment, value.LineComment = value.LineComment, ""
				}
			}
		case n.Tag == "!!null" && n.Value == "":
			// Spell out null, because in flow style the encoder would turn an empty null into an
			// empty string.
			n.Value = "null"
		}
	})
	var out strings.Builder
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if m := firstList.FindStringSubmatch(source); m != nil && m[1] == m[2] {
		encoder.CompactSeqIndent()
	}
	var meant, written any
	err := errors.Join(encoder.Encode(doc.Node), encoder.Close(), doc.Decode(&meant), yaml.Unmarshal([]byte(out.String()), &written))
	if err != nil || !reflect.DeepEqual(meant, written) {
		return "", errors.New("the manifest uses YAML that inject can't rewrite without changing its meaning; " +
			"normalize it with `kubectl create --dry-run=client -o yaml -f` first")
	}
	return out.String(), nil
}
