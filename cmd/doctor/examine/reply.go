package examine

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// reply is the metadata of a node's response to a probe of the primary or the object store.
type reply struct{ header, trailer metadata.MD }

// options make a call record its response in r.
func (r *reply) options() []grpc.CallOption {
	return []grpc.CallOption{grpc.Header(&r.header), grpc.Trailer(&r.trailer)}
}

// lost reports whether the call failed with err because the connection to the node broke. That says nothing about what
// was probed, but it has the same code as the node's report that the primary or the object store is unreachable. Only
// the report comes with metadata, at least a content type.
func (r *reply) lost(err error) bool {
	return status.Code(err) == codes.Unavailable && len(r.header) == 0 && len(r.trailer) == 0
}
