// Command go_structs prints each released struct whose unkeyed literals would break, because fields were added or reordered.
// apidiff treats both changes as compatible.
//
//	go run go_structs.go RELEASED_MODULE CURRENT_MODULE
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"log"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

func main() {
	released := exportedStructs(os.Args[1])
	current := exportedStructs(os.Args[2])
	isUnexported := func(field string) bool { return !token.IsExported(field) }
	for _, name := range slices.Sorted(maps.Keys(released)) {
		// Other packages can't write an unkeyed literal of a struct with an unexported field.
		if !slices.ContainsFunc(released[name], isUnexported) && !slices.Equal(released[name], current[name]) {
			fmt.Printf("- %s: unkeyed literals break: fields changed from %v to %v\n", name, released[name], current[name])
		}
	}
}

// exportedStructs returns the field names of each exported struct in the module's public packages.
func exportedStructs(module string) map[string][]string {
	structs := map[string][]string{}
	err := fs.WalkDir(os.DirFS(module), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == "internal" || entry.Name() == "testdata" || entry.Name()[0] == '_'):
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path.Join(module, name), nil, 0)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.IsExported() {
				if structType, ok := spec.Type.(*ast.StructType); ok {
					structs[file.Name.Name+"."+spec.Name.Name] = fieldNames(structType)
				}
			}
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	return structs
}

func fieldNames(structType *ast.StructType) (names []string) {
	for _, field := range structType.Fields.List {
		for _, name := range field.Names {
			names = append(names, name.Name)
		}
		if len(field.Names) == 0 {
			embedded := types.ExprString(field.Type)
			names = append(names, embedded[strings.LastIndexAny(embedded, "*.")+1:])
		}
	}
	return names
}
