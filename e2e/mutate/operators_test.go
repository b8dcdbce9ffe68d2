//go:build mutate

package mutate

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// replacements has, for each kind of mutant, the operators and their replacements.
var replacements = map[string]map[string]string{
	"ARITHMETIC_BASE":         {"+": "-", "-": "+", "*": "/", "/": "*", "%": "*"},
	"CONDITIONALS_BOUNDARY":   {"<": "<=", "<=": "<", ">": ">=", ">=": ">"},
	"CONDITIONALS_NEGATION":   {"==": "!=", "!=": "==", "<": ">=", "<=": ">", ">": "<=", ">=": "<"},
	"INCREMENT_DECREMENT":     {"++": "--", "--": "++"},
	"INVERT_ASSIGNMENTS":      {"+=": "-=", "-=": "+=", "*=": "/=", "/=": "*="},
	"INVERT_BITWISE":          {"&": "|", "|": "&", "^": "&", "&^": "&", "<<": ">>", ">>": "<<"},
	"INVERT_BWASSIGN":         {"&=": "|=", "|=": "&=", "^=": "&=", "&^=": "&=", "<<=": ">>=", ">>=": "<<="},
	"INVERT_LOGICAL":          {"&&": "||", "||": "&&"},
	"INVERT_LOOPCTRL":         {"break": "continue", "continue": "break"},
	"REMOVE_SELF_ASSIGNMENTS": {"+=": "=", "-=": "=", "*=": "=", "/=": "=", "&=": "=", "|=": "=", "^=": "=", "&^=": "="},
}

// mutant is a change of one operator.
type mutant struct {
	// name is unique in the package. from and to are the operators, and at is their offset in the file.
	name, file string
	from, to   string
	at         int
	// changed is the line with the mutant in it.
	changed string
	// reachedAt is a position that runs whenever the operator is evaluated.
	reachedAt token.Position
}

// in returns the text of the mutant's file with the mutant in it.
func (m mutant) in(source string) string { return source[:m.at] + m.to + source[m.at+len(m.from):] }

// mutantsOf returns the mutants of the files that are compiled on this platform.
func mutantsOf(t *testing.T, pkg string) (all []mutant) {
	p, err := build.ImportDir(filepath.Join(top, pkg), 0)
	require.NoError(t, err, "the files of %s", pkg)
	for _, name := range p.GoFiles {
		source, positions := string(read(t, filepath.Join(p.Dir, name))), token.NewFileSet()
		file, err := parser.ParseFile(positions, name, source, parser.SkipObjectResolution)
		require.NoError(t, err, "a file of %s", pkg)
		ast.PreorderStack(file, nil, func(n ast.Node, parents []ast.Node) bool {
			operator, pos := operatorOf(n)
			for _, m := range mutantsAt(source, positions.Position(pos), operator.String(), replacements) {
				m.reachedAt = positions.Position(evaluatedAt(pos, parents))
				all = append(all, m)
			}
			return true
		})
	}
	return all
}

// mutantsAt returns the mutants of one operator.
func mutantsAt(source string, p token.Position, operator string, kinds map[string]map[string]string) (all []mutant) {
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		if to, ok := kinds[kind][operator]; ok {
			m := mutant{file: p.Filename, from: operator, to: to, at: p.Offset}
			line, _, _ := strings.Cut(m.in(source)[p.Offset-p.Column+1:], "\n")
			m.name, m.changed = fmt.Sprintf("%s:%s", p, kind), strings.TrimSpace(line)
			all = append(all, m)
		}
	}
	return all
}

func operatorOf(node ast.Node) (token.Token, token.Pos) {
	switch n := node.(type) {
	case *ast.BinaryExpr:
		return n.Op, n.OpPos
	case *ast.UnaryExpr:
		if n.Op == token.SUB {
			return n.Op, n.OpPos
		}
	case *ast.AssignStmt:
		return n.Tok, n.TokPos
	case *ast.IncDecStmt:
		return n.Tok, n.TokPos
	case *ast.BranchStmt:
		return n.Tok, n.TokPos
	}
	return token.ILLEGAL, token.NoPos
}

// evaluatedAt returns the position of the switch for an operator in the condition of a case, because a coverage
// profile has no block for such a condition. For other operators it returns pos.
func evaluatedAt(pos token.Pos, parents []ast.Node) token.Pos {
	for i, parent := range parents {
		if clause, ok := parent.(*ast.CaseClause); ok && pos < clause.Colon {
			return parents[i-2].Pos()
		}
	}
	return pos
}

// shuffle sorts mutants by a hash of the seed and the changed line. So a change elsewhere in the package leaves most
// of a sample as it is.
func shuffle(mutants []mutant, seed int) {
	hashes, seen := map[string][]byte{}, map[string]int{}
	for _, m := range mutants {
		line := m.file + m.changed
		seen[line]++
		sum := sha256.Sum256(fmt.Appendln(nil, seed, line, seen[line]))
		hashes[m.name] = sum[:]
	}
	slices.SortFunc(mutants, func(a, b mutant) int { return bytes.Compare(hashes[a.name], hashes[b.name]) })
}
