package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file shows a page as the extension pageinspect does: header, line pointers, and for a heap page the tuple headers.

type pageView struct {
	Page     string        `json:"page"`
	Relation string        `json:"relation,omitempty"`
	At       pg.LSN        `json:"at"`
	LSN      pg.LSN        `json:"lsn"`
	Checksum uint16        `json:"checksum"`
	Flags    uint16        `json:"flags"`
	Lower    uint16        `json:"lower"`
	Upper    uint16        `json:"upper"`
	Special  uint16        `json:"special"`
	PageSize int           `json:"pagesize"`
	Version  int           `json:"version"`
	PruneXID uint32        `json:"prune_xid"`
	New      bool          `json:"new"`
	Items    []itemView    `json:"items"`
	Metapage *metapageView `json:"metapage,omitempty"` // in place of Items
	Route    *pageRoute    `json:"route,omitempty"`
}

type itemView struct {
	LP     int        `json:"lp"`
	Offset int        `json:"lp_off"`
	Flags  int        `json:"lp_flags"`
	Length int        `json:"lp_len"`
	Tuple  *tupleView `json:"tuple,omitempty"`
}

type tupleView struct {
	Xmin      uint32     `json:"t_xmin"`
	Xmax      uint32     `json:"t_xmax"`
	Field3    uint32     `json:"t_field3"`
	CTID      string     `json:"t_ctid"`
	Infomask2 uint16     `json:"t_infomask2"`
	Infomask  uint16     `json:"t_infomask"`
	Hoff      uint8      `json:"t_hoff"`
	State     tupleState `json:"state,omitempty"`
}

// tupleState is what the transaction in t_xmax did to a row. It is empty if there is none.
type tupleState string

const (
	tupleLocked     tupleState = "locked"
	tupleUpdated    tupleState = "updated"
	tupleDeleted    tupleState = "deleted"
	tupleRolledBack tupleState = "rolled back" // it was updated or deleted by a transaction that aborted
)

// stateOf tells a lock from a change. self is the tuple's own position.
func stateOf(t heap.Tuple, self heap.TID, aborted func(pg.TransactionID) bool) tupleState {
	switch {
	case t.Xmax() == 0:
		return ""
	case t.LockedOnly():
		return tupleLocked
	case t.Infomask()&heap.XmaxInvalid != 0, t.Infomask()&heap.XmaxIsMulti == 0 && aborted(t.Xmax()):
		return tupleRolledBack
	case t.Ctid() != self:
		return tupleUpdated
	}
	return tupleDeleted
}

// abortedAt returns a function that looks a transaction up in pg_xact as of a position. One whose status cannot be
// read is not known to have aborted.
func abortedAt(ctx context.Context, c *pageapi.Client, at pageapi.Position) func(pg.TransactionID) bool {
	past, pages := c.Past(at.Branch), map[uint32][]byte{}
	return func(xid pg.TransactionID) bool {
		number := xid / pg.XactsPerPage
		page, known := pages[number]
		if !known {
			page = make([]byte, pg.BlockSize)
			if key := pg.SLRUPage(pg.Xact, number); past.ReadBlocks(ctx, key.RelFork, key.Block, at.LSN, page) != nil {
				clear(page)
			}
			pages[number] = page
		}
		return heap.StatusOf(page, xid) == heap.Aborted
	}
}

func pageJSON(s shownPage) pageView {
	key, p := s.key(), s.page
	v := pageView{
		Page: key.String(), Relation: s.rel.Name, At: s.at, LSN: p.LSN(), Checksum: p.StoredChecksum(),
		Flags: p.Flags(), Lower: p.Lower(), Upper: p.Upper(), Special: p.Special(),
		PageSize: int(p.SizeVersion() &^ 0xFF), Version: int(p.SizeVersion() & 0xFF), PruneXID: p.PruneXID(), New: p.IsNew(), Items: []itemView{},
	}
	if v.New || !p.Valid() || key.Fork == pg.FSMFork || key.Fork == pg.VMFork {
		return v
	}
	isHeap := p.Special() == pg.BlockSize
	if !isHeap && key.Block == 0 {
		if v.Metapage = metapageOf(p); v.Metapage != nil {
			return v
		}
	}
	for i := range p.ItemCount() {
		self := heap.TID{Block: s.block, Item: pg.OffsetNumber(i + 1)}
		id := p.Item(self.Item)
		item := itemView{LP: i + 1, Offset: id.Offset(), Flags: id.Flags(), Length: id.Length()}
		if t, err := heap.TupleAt(p, self.Item); isHeap && err == nil {
			item.Tuple = &tupleView{
				Xmin: t.Xmin(), Xmax: t.Xmax(), Field3: t.Field3(), CTID: t.Ctid().String(),
				Infomask2: t.Infomask2(), Infomask: t.Infomask(), Hoff: t.Hoff(), State: stateOf(t, self, s.aborted),
			}
		}
		v.Items = append(v.Items, item)
	}
	return v
}

var lpFlagNames = [...]string{"unused", "normal", "redirect", "dead"}

func pageText(w io.Writer, s shownPage) error {
	v := pageJSON(s)
	if v.Relation != "" {
		fmt.Fprintln(w, v.Relation)
	}
	fmt.Fprintf(w, "%s at %s\n", v.Page, v.At)
	if v.New {
		_, err := fmt.Fprintln(w, "new page: never initialized")
		return err
	}
	fmt.Fprintf(w, "lsn %s  checksum %d  flags 0x%04X  lower %d  upper %d  special %d  pagesize %d  version %d  prune_xid %d\n\n",
		v.LSN, v.Checksum, v.Flags, v.Lower, v.Upper, v.Special, v.PageSize, v.Version, v.PruneXID)
	if v.Metapage != nil {
		rows := [][]string{{"metapage of", v.Metapage.Method}}
		for _, f := range v.Metapage.Fields {
			rows = append(rows, []string{f.Name, strconv.FormatUint(f.Value, 10)})
		}
		return columns(w, rows...)
	}
	rows := [][]string{{"LP", "OFF", "FLAGS", "LEN", "XMIN", "XMAX", "FIELD3", "CTID", "INFOMASK2", "INFOMASK", "HOFF", "STATE"}}
	for _, i := range v.Items {
		row := []string{strconv.Itoa(i.LP), strconv.Itoa(i.Offset), lpFlagNames[i.Flags], strconv.Itoa(i.Length)}
		if t := i.Tuple; t != nil {
			row = append(row, strconv.FormatUint(uint64(t.Xmin), 10), strconv.FormatUint(uint64(t.Xmax), 10), strconv.FormatUint(uint64(t.Field3), 10), t.CTID,
				fmt.Sprintf("0x%04X", t.Infomask2), fmt.Sprintf("0x%04X", t.Infomask), strconv.Itoa(int(t.Hoff)))
			if t.State != "" {
				row = append(row, string(t.State))
			}
		}
		rows = append(rows, row)
	}
	return columns(w, rows...)
}
