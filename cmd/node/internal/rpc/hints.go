package rpc

import (
	"slices"
	"strings"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"everpage/cmd/internal/hint"
	"everpage/pageapi/access"
)

// adviceFields are the fields of responses that may suggest a command. No other text is changed: it may be a user's.
var adviceFields = []protoreflect.Name{"message", "follow_message", "warning", "warnings", "remedy", "error", "restore_error", "problem", "reason", "note", "notes"}

// hintSource is the source that the commands suggested by a call must name. It is empty if the call is not a client's
// about one source, or if the cluster has only the default one.
func hintSource(n *Services, scope access.Scope) string {
	if s := n.cluster.State(); (n.isBranch || len(s.Whole().Sources) > 0) && s.InUse() && (scope == access.OneSource || scope == access.SourceOrCluster) {
		return s.SourceName()
	}
	return ""
}

// hintError makes the commands that the error of a call suggests act on a source.
func hintError(source string, err error) error {
	s, ok := status.FromError(err)
	if err == nil || !ok || source == "" {
		return err
	}
	p := s.Proto()
	p.Message = hint.For(source, p.Message)
	return status.ErrorProto(p)
}

// hintResponse does the same for a response. Those of the page service have checksums, and stay as they are.
func hintResponse(source, method string, m proto.Message) proto.Message {
	if source == "" || strings.Contains(method, ".PageService/") {
		return m
	}
	m = proto.Clone(m) // it may share memory with the node's state
	hintFields(source, m.ProtoReflect())
	return m
}

func hintFields(source string, m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		rewrite := func(v protoreflect.Value) protoreflect.Value {
			if f.Message() != nil {
				hintFields(source, v.Message())
				return v
			}
			return protoreflect.ValueOfString(hint.For(source, v.String()))
		}
		switch {
		case f.IsMap(), f.Message() == nil && (f.Kind() != protoreflect.StringKind || !slices.Contains(adviceFields, f.Name())):
		case f.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, rewrite(v.List().Get(i)))
			}
		default:
			m.Set(f, rewrite(v))
		}
		return true
	})
}
