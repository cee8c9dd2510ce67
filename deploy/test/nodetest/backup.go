package nodetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Backups is what `backup list` says.
type Backups struct {
	Lag      uint64 `json:"lag_bytes"`
	Error    string
	Archive  *Archive // nil on a node that does not archive
	Branches []struct {
		Oldest pg.LSN `json:"oldest_lsn"`
		Newest pg.LSN `json:"newest_lsn"`
		Layers uint64
		Bytes  uint64
	}
	ToRestore    uint32 `json:"shards_to_restore"`
	RestoreError string `json:"restore_error"`
	Uploaded     uint64 `json:"uploaded_bytes"`
	Downloaded   uint64 `json:"downloaded_bytes"`
}

// Archive is what `backup list` says of the WAL in the store.
type Archive struct {
	End   pg.LSN `json:"end_lsn"`
	Lag   uint64 `json:"lag_bytes"`
	Gaps  []string
	Error string
}

// Backups asks a node about the backup, or runs another command that answers the same, such as `backup now`.
// Errors that `backup list` shows are part of the answer.
func (n *Node) Backups(ctx context.Context, args ...string) (b Backups, err error) {
	if len(args) > 0 {
		return b, n.JSON(ctx, &b, args...)
	}
	r := n.Run(ctx, "backup", "list", "-o", "json")
	if r.Code != 0 && (r.Code != 1 || r.Stdout == "") {
		return b, fmt.Errorf("everpage backup list: exit code %d: %s", r.Code, r.Stderr)
	}
	return b, json.Unmarshal([]byte(r.Stdout), &b)
}

// A digest reads several relations at once, and some blocks of each.
const digestReaders, digestBatch = 4, 64

// Client reads from nodes, by a Dialer.
func Client(addresses ...string) (*pageapi.Client, error) {
	d, err := Dialer()
	if err != nil {
		return nil, err
	}
	return pageapi.NewClientWith(addresses, d)
}

// Client reads the node's source, beginning at this node. The caller must close it.
func (n *Node) Client() (*pageapi.Client, error) {
	c, err := Client(n.address)
	if err == nil {
		c.UseSource(n.source)
	}
	return c, err
}

// Dialer connects with the certificate that EVERPAGE_TLS_CERT names, as commands do. Without one it reaches nodes of this machine, also those of releases that had no
// certificates.
func Dialer() (*link.Dialer, error) {
	if file := os.Getenv("EVERPAGE_TLS_CERT"); file != "" {
		return link.Access{TLS: pki.Files{Certificate: file}}.Dialer()
	}
	return &link.Dialer{Plain: func(address string) bool {
		c, err := link.DialLocal(context.Background(), address) // answers at once
		if err != nil {
			return true
		}
		return c.Close() != nil
	}}, nil
}

// Digest is one number for all pages and sizes that a node answers at an LSN.
func (n *Node) Digest(ctx context.Context, at pg.LSN) (sum uint64, pages int, err error) {
	c, err := n.Client()
	if err != nil {
		return 0, 0, err
	}
	defer c.Close()
	list, read := c.Relations, c.Pages
	if n.LacksFrames {
		list, read = n.relationsOverGRPC, n.pagesOverGRPC
	}
	var total, count atomic.Uint64
	group, readCtx := errgroup.WithContext(ctx)
	group.SetLimit(digestReaders)
	pos := pageapi.Position{LSN: at}
	_, err = list(ctx, pos, func(f pg.RelFork, blocks pg.BlockNumber) error {
		group.Go(func() error {
			relation, err := digest(readCtx, read, pos, f, blocks)
			total.Add(relation) // so their order does not matter
			count.Add(uint64(blocks))
			return err
		})
		return nil
	})
	if err := errors.Join(err, group.Wait()); err != nil {
		return 0, 0, fmt.Errorf("digest at %s: %w", at, err)
	}
	return total.Load(), int(count.Load()), nil
}

// digest is one number for a relation's name, size and pages.
func digest(ctx context.Context, read pageReader, at pageapi.Position, f pg.RelFork, size pg.BlockNumber) (uint64, error) {
	h := xxhash.New()
	fmt.Fprintln(h, f, size)
	blocks, pages := make([]pg.BlockNumber, 0, digestBatch), make([]byte, digestBatch*pg.BlockSize)
	for from := pg.BlockNumber(0); from < size; from += digestBatch {
		blocks = blocks[:0]
		for b := from; b < min(from+digestBatch, size); b++ {
			blocks = append(blocks, b)
		}
		dst := pages[:len(blocks)*pg.BlockSize]
		if _, err := read(ctx, at, f, blocks, dst); err != nil {
			return 0, fmt.Errorf("%s from block %d: %w", f, from, err)
		}
		h.Write(dst)
	}
	return h.Sum64(), nil
}
