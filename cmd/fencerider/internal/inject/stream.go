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

// maxInput bounds one file, in bytes.
const maxInput = 32 << 20

var (
	separator = regexp.MustCompile(`(?m)^---(?:[ \t]*\n|[ \t]+|\z)`)
	// markers are lines that mean nothing once the documents are apart.
	markers = regexp.MustCompile(`(?m)^(?:%YAML 1\.[12]|\.\.\.)[ \t]*$`)
	// firstList finds the first list of containers, with the indentation of the key and of the list.
	firstList = regexp.MustCompile(`(?m)^( *)containers:.*\n(?: *(?:#.*)?\n)*( *)- `)
)

// readDocuments returns the documents of a file as YAML. Windows saves the output of kubectl as UTF-16 with CRLF.
func readDocuments(r io.Reader) ([]string, error) {
	b, err := io.ReadAll(io.LimitReader(transform.NewReader(r, unicode.BOMOverride(transform.Nop)), maxInput+1))
	switch {
	case err != nil:
		return nil, err
	case len(b) > maxInput:
		return nil, fmt.Errorf("is longer than %d MiB", maxInput>>20)
	case !utf8.Valid(b):
		return nil, errors.New("is not UTF-8; save it in that encoding")
	}
	all := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(b))
	var documents []string
	for _, part := range separator.Split(markers.ReplaceAllString(all, ""), -1) {
		documents = append(documents, fromJSON(part)...)
	}
	return documents, nil
}

// fromJSON returns a YAML document for each JSON object in a text, or the text itself if it is not JSON.
func fromJSON(part string) []string {
	var documents []string
	for objects := json.NewDecoder(strings.NewReader(part)); ; {
		objects.UseNumber()
		var object, value map[string]any
		err := objects.Decode(&object)
		if errors.Is(err, io.EOF) && len(documents) > 0 {
			return documents
		}
		// Go's own JSON has only escapes that YAML knows. Read as YAML, whole numbers stay whole.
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

// parseDocument reads a document that follows so many lines of its file. The result is missing if there are only comments.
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
			return node{}, errors.Join(errors.New("text follows the end of a document; check its indentation, or put --- before it"), err)
		}
		return expand(node{&doc})
	}
	doc, err := read(source)
	if err != nil {
		// Parse again with blank lines in front, so that the error names the line of the file.
		if _, inFile := read(strings.Repeat("\n", linesBefore) + source); inFile != nil {
			err = inFile
		}
	}
	return doc, err
}

// withLikelyCause adds a common cause of YAML errors that the parser's message does not name.
func withLikelyCause(err error, source string) error {
	for _, c := range []struct{ text, advice string }{
		{"\n\t", "YAML needs spaces in place of tabs"},
		{"\u00a0", "replace the no-break spaces (U+00A0)"},
		{"\n```", "remove the lines with ```"},
		{"{{", "for a template of a chart, use the output of `helm template`"},
	} {
		if strings.Contains("\n"+source, c.text) {
			return fmt.Errorf("%w; %s", err, c.advice)
		}
	}
	return err
}

// format writes a document, with its lists indented like those of the source.
func format(doc node, source string) (string, error) {
	// kubectl takes input that begins with a brace for JSON.
	doc.Content[0].Style = 0
	doc.walk(func(n node) {
		switch {
		case n.Style&yaml.FoldedStyle != 0:
			// The encoder adds line ends to folded text.
			n.Style = yaml.LiteralStyle
		case n.is(yaml.MappingNode):
			// The encoder loses the comment at the end of a line whose value has become a block.
			for i := 0; i < len(n.Content); i += 2 {
				if key, value := n.Content[i], n.Content[i+1]; len(value.Content) > 0 && value.Style == 0 && key.LineComment == "" {
					key.LineComment, value.LineComment = value.LineComment, ""
				}
			}
		case n.Tag == "!!null" && n.Value == "":
			// Between braces the encoder would write an empty string.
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
		return "", errors.New("has YAML that cannot be written back unchanged; pass it through `kubectl create --dry-run=client -o yaml -f` first")
	}
	return out.String(), nil
}
