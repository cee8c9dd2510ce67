package peer

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestWALCodecAgreesWithProtobuf(t *testing.T) {
	var codec walCodec
	for _, size := range []int{300, 0, 5, 1000} {
		whole, err := proto.Marshal(&pb.FetchWALResponse{At: 1 << 40, Wal: bytes.Repeat([]byte{byte(size)}, size), Durable: 1 << 41})
		if err != nil {
			t.Fatal(err)
		}
		whole = protowire.AppendTag(whole, 99, protowire.BytesType)
		whole = protowire.AppendString(whole, "a field of a later release")
		for n := range len(whole) + 1 {
			var got, want pb.FetchWALResponse
			wantErr := proto.Unmarshal(whole[:n], &want)
			err := codec.Unmarshal(mem.BufferSlice{mem.SliceBuffer(whole[:n/2]), mem.SliceBuffer(whole[n/2 : n])}, &got)
			if (err == nil) != (wantErr == nil) || (err == nil && !proto.Equal(&got, &want)) {
				t.Fatalf("%d of %d bytes: got %v, error %v; want %v, error %v", n, len(whole), &got, err, &want, wantErr)
			}
		}
	}
}
