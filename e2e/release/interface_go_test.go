package release

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/constant"
	"go/importer"
	gotoken "go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// goInterfaceOf lists the exported identifiers of [harness.GoPackages] with their types.
func goInterfaceOf(t *testing.T, p harness.Program) []string {
	t.Helper()
	// An earlier release lacks the packages that came after it.
	packages := slices.DeleteFunc(slices.Clone(harness.GoPackages), func(path string) bool {
		_, err := os.Stat(filepath.Join(p.Source, strings.TrimPrefix(path, harness.Module)))
		return err != nil
	})
	cmd := exec.Command("go", append([]string{"list", "-race=false", "-deps", "-export", "-json=ImportPath,Export"}, packages...)...)
	cmd.Dir, cmd.Stderr = p.Source, os.Stderr
	list, err := cmd.Output()
	require.NoError(t, err, "go list in %s", p.Source)
	compiled := make(map[string]string)
	for dec := json.NewDecoder(strings.NewReader(string(list))); ; {
		var pkg struct{ ImportPath, Export string }
		if err := dec.Decode(&pkg); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		compiled[pkg.ImportPath] = pkg.Export
	}
	imports := importer.ForCompiler(gotoken.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(compiled[path]) })
	var out []string
	for _, path := range packages {
		pkg, err := imports.Import(path)
		require.NoError(t, err)
		scope := pkg.Scope()
		for _, name := range scope.Names() {
			if o := scope.Lookup(name); o.Exported() {
				for _, line := range identifier(o) {
					out = append(out, strings.TrimPrefix(path, harness.Module)+": "+line)
				}
			}
		}
	}
	return out
}

// identifier describes an exported identifier, its fields and its methods.
func identifier(o types.Object) []string {
	switch o := o.(type) {
	case *types.Const:
		line := fmt.Sprintf("const %s %s", o.Name(), typeText(o.Type()))
		// Other programs store texts or compare with them, so their values must stay. Numbers are
		// limits, which may change.
		if o.Val().Kind() == constant.String {
			line += " = " + o.Val().ExactString()
		}
		return []string{line}
	case *types.Var:
		return []string{fmt.Sprintf("var %s %s", o.Name(), typeText(o.Type()))}
	case *types.Func:
		return []string{"func " + o.Name() + signature(o.Signature())}
	}
	name := o.(*types.TypeName)
	if name.IsAlias() {
		return []string{fmt.Sprintf("type %s = %s", o.Name(), typeText(types.Unalias(o.Type())))}
	}
	var out []string
	switch u := o.Type().Underlying().(type) {
	case *types.Struct:
		out = append(out, fmt.Sprintf("type %s struct", o.Name()))
		for f := range u.Fields() {
			if f.Exported() {
				out = append(out, fmt.Sprintf("type %s struct, %s %s", o.Name(), f.Name(), typeText(f.Type())))
			}
		}
	case *types.Interface:
		// An interface is one line, since a new method breaks types of others that implement it.
		return []string{fmt.Sprintf("type %s %s", o.Name(), typeText(u))}
	default:
		out = append(out, fmt.Sprintf("type %s %s", o.Name(), typeText(u)))
	}
	values, pointers := types.NewMethodSet(o.Type()), types.NewMethodSet(types.NewPointer(o.Type()))
	for m := range pointers.Methods() {
		receiver := "*" + o.Name()
		if values.Lookup(m.Obj().Pkg(), m.Obj().Name()) != nil {
			receiver = o.Name()
		}
		if m.Obj().Exported() {
			out = append(out, fmt.Sprintf("method (%s) %s%s", receiver, m.Obj().Name(), signature(m.Type().(*types.Signature))))
		}
	}
	return out
}

// typeText describes a type without the names of parameters, which may change.
func typeText(t types.Type) string {
	switch t := t.(type) {
	case *types.Pointer:
		return "*" + typeText(t.Elem())
	case *types.Slice:
		return "[]" + typeText(t.Elem())
	case *types.Map:
		return "map[" + typeText(t.Key()) + "]" + typeText(t.Elem())
	case *types.Signature:
		return "func" + signature(t)
	case *types.Interface:
		var methods []string
		for m := range t.Methods() {
			methods = append(methods, m.Name()+signature(m.Signature()))
		}
		slices.Sort(methods)
		return "interface{" + strings.Join(methods, "; ") + "}"
	}
	return types.TypeString(t, func(p *types.Package) string { return strings.TrimPrefix(p.Path(), harness.Module) })
}

// signature describes the types of parameters and results.
func signature(s *types.Signature) string {
	list := func(vars *types.Tuple, variadic bool) string {
		var out []string
		for v := range vars.Variables() {
			out = append(out, typeText(v.Type()))
		}
		if variadic {
			last := &out[len(out)-1]
			*last = "..." + strings.TrimPrefix(*last, "[]")
		}
		return "(" + strings.Join(out, ", ") + ")"
	}
	out := list(s.Params(), s.Variadic())
	if s.Results().Len() > 0 {
		out += " " + list(s.Results(), false)
	}
	return out
}
