package peer

import (
	"slices"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file decodes the responses of FetchWAL, which carry all the WAL of a node without a slot. gRPC's own codec would
// clear a buffer, gather the message in it, and then copy the WAL to newly allocated memory.

// walField is the field number of FetchWALResponse.wal.
const walField = 2

// walCodec is the protobuf codec for one stream. The WAL of a response is valid until the next is decoded.
type walCodec struct {
	encoding.CodecV2
	message []byte
}

// Unmarshal implements encoding.CodecV2.
func (c *walCodec) Unmarshal(data mem.BufferSlice, v any) error {
	response, ok := v.(*pb.FetchWALResponse)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	c.message = slices.Grow(c.message[:0], data.Len())[:data.Len()]
	data.CopyTo(c.message)
	var wal, otherFields []byte
	for rest := c.message; len(rest) > 0; {
		number, kind, length := protowire.ConsumeField(rest)
		if length < 0 {
			return protowire.ParseError(length)
		}
		if number == walField && kind == protowire.BytesType {
			_, _, tagLength := protowire.ConsumeTag(rest)
			wal, _ = protowire.ConsumeBytes(rest[tagLength:])
		} else {
			otherFields = append(otherFields, rest[:length]...)
		}
		rest = rest[length:]
	}
	if err := proto.Unmarshal(otherFields, response); err != nil {
		return err
	}
	response.Wal = wal
	return nil
}
