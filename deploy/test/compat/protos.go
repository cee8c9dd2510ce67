package main

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// protos compiles the .proto files of a tree and lists their calls, messages, fields and enum values.
func protos(dir string) (declarations, error) {
	dir = filepath.Join(dir, "pageapi", "pagepb")
	files, err := fs.Glob(os.DirFS(dir), "everpage/*/*.proto")
	if err != nil {
		return nil, err
	}
	protoc := exec.Command("protoc", append([]string{"-I", ".", "--descriptor_set_out=/dev/stdout"}, files...)...)
	protoc.Dir, protoc.Stderr = dir, os.Stderr
	compiled, err := protoc.Output()
	if err != nil {
		return nil, fmt.Errorf("protoc in %s: %w", dir, err)
	}
	var set descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(compiled, &set); err != nil {
		return nil, err
	}
	d := declarations{}
	for _, f := range set.File {
		d.addTypes(f.GetPackage(), f.MessageType, f.EnumType)
		for _, s := range f.Service {
			for _, m := range s.Method {
				d[fmt.Sprintf("rpc %s.%s.%s", f.GetPackage(), s.GetName(), m.GetName())] = fmt.Sprintf("%s (stream: %t) returns %s (stream: %t)",
					m.GetInputType(), m.GetClientStreaming(), m.GetOutputType(), m.GetServerStreaming())
			}
		}
	}
	return d, nil
}

func (d declarations) addTypes(scope string, messages []*descriptorpb.DescriptorProto, enums []*descriptorpb.EnumDescriptorProto) {
	for _, e := range enums {
		for _, v := range e.Value {
			d[fmt.Sprintf("enum value %s.%s.%s", scope, e.GetName(), v.GetName())] = fmt.Sprint(v.GetNumber())
		}
	}
	for _, m := range messages {
		name := scope + "." + m.GetName()
		d["message "+name] = "declared"
		for _, f := range m.Field {
			text := fmt.Sprintf("%s %s%s = %d, JSON name %s", f.GetLabel(), f.GetType(), f.GetTypeName(), f.GetNumber(), f.GetJsonName())
			if f.OneofIndex != nil {
				text += ", in oneof " + m.OneofDecl[f.GetOneofIndex()].GetName()
			}
			d["field "+name+"."+f.GetName()] = text
		}
		d.addTypes(name, m.NestedType, m.EnumType)
	}
}
