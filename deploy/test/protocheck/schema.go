package main

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
)

// schema is what the .proto files of a tree declare, by full name.
type schema struct {
	types map[string]numbering
	calls map[string]string // the signature of each RPC
}

// numbering is how a message or an enum uses its numbers.
type numbering struct {
	used     map[int32]string // describes each field or value
	reserved []numberRange
}

// numberRange includes both ends.
type numberRange struct{ first, last int32 }

func (n numbering) isReserved(number int32) bool {
	return slices.ContainsFunc(n.reserved, func(r numberRange) bool { return r.first <= number && number <= r.last })
}

// compile reads the .proto files below a directory with protoc.
func compile(dir string) (*schema, error) {
	files, err := fs.Glob(os.DirFS(dir), "everpage/*/*.proto")
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%s has no .proto files", dir)
	}
	protoc := exec.Command("protoc", append([]string{"-I", ".", "--descriptor_set_out=/dev/stdout"}, files...)...)
	protoc.Dir = dir
	protoc.Stderr = os.Stderr
	compiled, err := protoc.Output()
	if err != nil {
		return nil, fmt.Errorf("protoc in %s: %w", dir, err)
	}
	var set descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(compiled, &set); err != nil {
		return nil, err
	}
	s := &schema{types: map[string]numbering{}, calls: map[string]string{}}
	for _, file := range set.File {
		s.addTypes(file.GetPackage(), file.MessageType, file.EnumType)
		for _, service := range file.Service {
			s.addCalls(file.GetPackage(), service)
		}
	}
	return s, nil
}

func (s *schema) addCalls(scope string, service *descriptorpb.ServiceDescriptorProto) {
	for _, m := range service.Method {
		name := scope + "." + service.GetName() + "." + m.GetName()
		s.calls[name] = fmt.Sprintf("%s (stream: %t) returns %s (stream: %t)",
			m.GetInputType(), m.GetClientStreaming(), m.GetOutputType(), m.GetServerStreaming())
	}
}

func (s *schema) addTypes(scope string, messages []*descriptorpb.DescriptorProto, enums []*descriptorpb.EnumDescriptorProto) {
	for _, e := range enums {
		s.types[scope+"."+e.GetName()] = numberingOfEnum(e)
	}
	for _, m := range messages {
		name := scope + "." + m.GetName()
		s.types[name] = numberingOfMessage(m)
		s.addTypes(name, m.NestedType, m.EnumType)
	}
}

func numberingOfEnum(e *descriptorpb.EnumDescriptorProto) numbering {
	n := numbering{used: map[int32]string{}}
	for _, v := range e.Value {
		n.used[v.GetNumber()] = v.GetName()
	}
	for _, r := range e.ReservedRange {
		n.reserved = append(n.reserved, numberRange{r.GetStart(), r.GetEnd()})
	}
	return n
}

func numberingOfMessage(m *descriptorpb.DescriptorProto) numbering {
	n := numbering{used: map[int32]string{}}
	for _, f := range m.Field {
		text := fmt.Sprintf("%s %s%s %s", f.GetLabel(), f.GetType(), f.GetTypeName(), f.GetName())
		if f.OneofIndex != nil {
			text += " in oneof " + m.OneofDecl[f.GetOneofIndex()].GetName()
		}
		n.used[f.GetNumber()] = text
	}
	for _, r := range m.ReservedRange {
		n.reserved = append(n.reserved, numberRange{r.GetStart(), r.GetEnd() - 1}) // unlike that of an enum, its end is exclusive
	}
	return n
}
