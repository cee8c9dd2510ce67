package pageapi

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/mem"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// pagesAnswer is the response to a page read as both ends hold it, whether it travels in a frame or over gRPC.
type pagesAnswer struct {
	id       uint64
	status   *pb.Status
	lsn      pg.LSN
	readable pg.LSN
	rel      pg.RelFork
	blocks   []uint32
	checksum uint64
	shardMap *pb.GetShardMapResponse

	pages mem.Buffer // of the server; marshalling hands it over
	dst   []byte     // of the client: where pages go
	n     int        // bytes of pages that came

	broken error // why the message could not be read: it counts as a wrong checksum does
}

// drop gives back the pages of an answer that was never sent.
func (a *pagesAnswer) drop() {
	if a.pages != nil {
		a.pages.Free()
		a.pages = nil
	}
}

// toWire returns the response without its pages, which are sent from their own buffer.
func (a *pagesAnswer) toWire() *pb.GetPagesResponse {
	resp := &pb.GetPagesResponse{
		Id: a.id, Status: a.status, Lsn: uint64(a.lsn), Blocks: a.blocks, Checksum: a.checksum, Map: a.shardMap, Readable: uint64(a.readable),
	}
	if a.rel != (pg.RelFork{}) {
		resp.Rel = RelToWire(a.rel)
	}
	return resp
}

var errAnswer = errors.New("malformed GetPagesResponse")

// fromWire replaces a by a received response, and copies its pages to dst.
func (a *pagesAnswer) fromWire(resp *pb.GetPagesResponse, dst []byte) {
	*a = pagesAnswer{
		id: resp.Id, status: resp.Status, lsn: pg.LSN(resp.Lsn), readable: pg.LSN(resp.Readable), blocks: resp.Blocks, checksum: resp.Checksum,
		shardMap: resp.Map, dst: dst, n: copy(dst, resp.Pages),
	}
	if len(resp.Pages) > len(dst) {
		a.broken = fmt.Errorf("%w: %d bytes of pages, but at most %d were requested", errAnswer, len(resp.Pages), len(dst))
	} else if resp.Rel != nil {
		a.rel, a.broken = relFromWire(resp.Rel)
	}
}
