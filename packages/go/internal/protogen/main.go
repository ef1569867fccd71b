// Command protogen generates Go code from the public .proto files, without requiring protoc or protoc-gen-go to be
// installed.
//
//	go run . PROTO_FOLDER TARGET_FOLDER
package main

import (
	"context"
	"log"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/protoutil"
	gengo "google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

const goPackage = "github.com/jeton-store/jeton/packages/go/internal/pb"

// roots lists the files that, with their imports, define every message that the client uses.
var roots = []string{"jeton/v1/pipeline.proto", "jeton/v1/watch.proto"}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: protogen PROTO_FOLDER TARGET_FOLDER")
	}
	if err := generate(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func generate(source, target string) error {
	compiler := protocompile.Compiler{
		Resolver:       &protocompile.SourceResolver{ImportPaths: []string{source}},
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	files, err := compiler.Compile(context.Background(), roots...)
	if err != nil {
		return err
	}
	request := &pluginpb.CodeGeneratorRequest{}
	var packages []string
	var add func(file protoreflect.FileDescriptor)
	add = func(file protoreflect.FileDescriptor) {
		if slices.Contains(request.FileToGenerate, file.Path()) {
			return
		}
		// The generator requires a file's imports to be listed before the file itself.
		for i := range file.Imports().Len() {
			add(file.Imports().Get(i).FileDescriptor)
		}
		request.FileToGenerate = append(request.FileToGenerate, file.Path())
		request.ProtoFile = append(request.ProtoFile, protoutil.ProtoFromFileDescriptor(file))
		packages = append(packages, "M"+file.Path()+"="+goPackage)
	}
	for _, file := range files {
		add(file)
	}
	request.Parameter = proto.String(strings.Join(packages, ","))

	plugin, err := protogen.Options{}.New(request)
	if err != nil {
		return err
	}
	for _, file := range plugin.Files {
		gengo.GenerateFile(plugin, file)
	}
	if err := os.MkdirAll(target, 0o755); err != nil {
		return err
	}
	for _, generated := range plugin.Response().File {
		name := filepath.Join(target, path.Base(generated.GetName()))
		if err := os.WriteFile(name, []byte(generated.GetContent()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
