package redo

import (
	"encoding/binary"
	"errors"
	"fmt"

	"everpage/wal"
	"everpage/wal/pg"
)

// Visibility map (visibilitymap.c): two bits a heap block behind the page header.
const (
	vmAllVisible = 0x01 // VISIBILITYMAP_ALL_VISIBLE
	vmAllFrozen  = 0x02 // VISIBILITYMAP_ALL_FROZEN
	vmBits       = vmAllVisible | vmAllFrozen

	vmBlocksPerByte = 4
	vmBlocksPerPage = (pg.BlockSize - pg.PageHeaderSize) * vmBlocksPerByte

	vmEntrySize = 5    // of PartVMClear's main data
	vmSet       = 0x80 // in an entry of a page of the map that a record names: the bits are set
)

// vmAddress tells where a heap block's bits are: the map's block, the byte in that page and the shift in that byte.
func vmAddress(heap pg.BlockNumber) (block pg.BlockNumber, at int, shift uint) {
	in := heap % vmBlocksPerPage
	return heap / vmBlocksPerPage, pg.PageHeaderSize + int(in/vmBlocksPerByte), uint(2 * (in % vmBlocksPerByte))
}

// clearVM adds to c what the record does to the visibility map's bits of its heap blocks a and b of rel; InvalidBlock is none.
//
// Since 17.11 and 18.6 a record names the map's pages in which it really cleared bits, as ordinary block references (heap_xlog_vm_clear). One that
// names none is of an older minor, or found the bits clear; only it changes the map as a side effect.
func (c *Changes) clearVM(rec *wal.Record, rel pg.RelFileLocator, bits uint8, a, b pg.BlockNumber) {
	named := false
	for i := range c.Pages {
		if p := &c.Pages[i]; p.Key.Fork == pg.VMFork {
			named = true
			p.Delta.Tags, p.Delta.Main = nil, c.vmEntries(p.Key.Block, bits, a, b)
		}
	}
	if named {
		return
	}
	if a != pg.InvalidBlock {
		c.clearVMUnnamed(rec, rel, a/vmBlocksPerPage, bits, a, b)
	}
	if b != pg.InvalidBlock && (a == pg.InvalidBlock || a/vmBlocksPerPage != b/vmBlocksPerPage) {
		c.clearVMUnnamed(rec, rel, b/vmBlocksPerPage, bits, a, b)
	}
}

// clearVMUnnamed adds a change of a page of the map that no block reference names.
func (c *Changes) clearVMUnnamed(rec *wal.Record, rel pg.RelFileLocator, page pg.BlockNumber, bits uint8, a, b pg.BlockNumber) {
	main := c.vmEntries(page, bits, a, b)
	p := c.addPage(rec, rel.Spc, rel.DB, rel.Rel, pg.VMFork, page)
	p.Optional = true
	p.Delta.XID, p.Delta.Part, p.Delta.Main = rec.XID, PartVMClear, main
}

// vmEntries lists those of the heap blocks a and b whose bits are in this page of the map.
func (c *Changes) vmEntries(page pg.BlockNumber, bits uint8, a, b pg.BlockNumber) []byte {
	main := c.alloc(2 * vmEntrySize)[:0]
	if a != pg.InvalidBlock && a/vmBlocksPerPage == page {
		main = append(binary.LittleEndian.AppendUint32(main, a), bits)
	}
	if b != pg.InvalidBlock && b != a && b/vmBlocksPerPage == page {
		main = append(binary.LittleEndian.AppendUint32(main, b), bits)
	}
	return main
}

// VMCleared returns the entries {uint32 heap block, uint8 bits} that the change clears in a visibility map page, or
// nil.
func (c *PageChange) VMCleared() []byte {
	d := &c.Delta
	named := c.Key.Fork == pg.VMFork && (d.Rmgr == wal.RmHeap || d.Rmgr == wal.RmHeap2 && d.Info&heapOpMask != heap2Visible)
	if d.Part == PartVMClear || named && !setsVM(d) {
		return d.Main
	}
	return nil
}

// setVM says what a record since 19 that sets the visibility map's bits of a heap block does to the page of the map that it names.
func (c *Changes) setVM(bits uint8, heap pg.BlockNumber) {
	for i := range c.Pages {
		if p := &c.Pages[i]; p.Key.Fork == pg.VMFork {
			p.Delta.Tags, p.Delta.Main = nil, c.vmEntries(p.Key.Block, bits|vmSet, heap, pg.InvalidBlock)
			p.Zeroed = p.Kind != KindImage
		}
	}
}

// setsVM tells whether a delta of a named page of the map is one of setVM's.
func setsVM(d *Delta) bool { return len(d.Main) == vmEntrySize && d.Main[4]&vmSet != 0 }

// heapApplyVM changes a page of the map that the record names, as clearVM or setVM noted it.
func heapApplyVM(p pg.Page, d *Delta) error {
	if setsVM(d) {
		return vmSetBits(p, d.Key.Block, binary.LittleEndian.Uint32(d.Main), d.Main[4]&^vmSet)
	}
	// heap_xlog_vm_clear: the LSN moves if a bit changes.
	changed, err := vmClear(p, d)
	if err == nil && !changed {
		return errNoChange
	}
	return err
}

// vmSetBits sets bits of a heap block in a page of the map, which it initialises if it was never written (visibilitymap_set).
func vmSetBits(p pg.Page, page, heap pg.BlockNumber, bits uint8) error {
	block, at, shift := vmAddress(heap)
	if block != page {
		return fmt.Errorf("heap block %d is not in this page of the map", heap)
	}
	if p.IsNew() {
		p.Init(0)
	}
	if p[at]>>shift&vmBits == bits {
		return errNoChange
	}
	p[at] |= bits << shift
	return nil
}

// vmClear clears bits of the heap blocks that d.Main lists, without touching the page's LSN (visibilitymap_clear). A page never written has
// no bits and stays as it is, where PostgreSQL would initialise it.
func vmClear(page pg.Page, d *Delta) (bool, error) {
	if len(d.Main) == 0 || len(d.Main)%vmEntrySize != 0 {
		return false, errors.New("malformed list of heap blocks")
	}
	changed := false
	for b := d.Main; len(b) > 0; b = b[vmEntrySize:] {
		heap, bits := binary.LittleEndian.Uint32(b), b[4]
		block, at, shift := vmAddress(heap)
		if block != d.Key.Block || bits == 0 || bits&^vmBits != 0 {
			return false, fmt.Errorf("bits %02X of heap block %d are not in this page of the map", bits, heap)
		}
		if mask := bits << shift; page[at]&mask != 0 {
			page[at] &^= mask
			changed = true
		}
	}
	return changed, nil
}

// vmTruncate clears the bits of all heap blocks from d.Main's on, without touching the page's LSN (visibilitymap_prepare_truncate).
func vmTruncate(page pg.Page, d *Delta) (bool, error) {
	if len(d.Main) != 4 {
		return false, errors.New("malformed heap block")
	}
	heap := binary.LittleEndian.Uint32(d.Main)
	block, at, shift := vmAddress(heap)
	if block != d.Key.Block {
		return false, fmt.Errorf("heap block %d is not in this page of the map", heap)
	}
	if page.IsNew() {
		return false, nil
	}
	changed := page[at]>>shift != 0
	page[at] &= 1<<shift - 1
	for i := at + 1; i < pg.BlockSize; i++ {
		changed = changed || page[i] != 0
		page[i] = 0
	}
	return changed, nil
}

// Free space map (freespace.c, fsmpage.c): a page is a binary tree of bytes, the leaves last, behind the page header and an int.
const (
	fsmNodesAt       = pg.PageHeaderSize + 4
	fsmNodes         = pg.BlockSize - fsmNodesAt // NodesPerPage
	fsmInnerNodes    = pg.BlockSize/2 - 1        // NonLeafNodesPerPage
	fsmSlotsPerPage  = fsmNodes - fsmInnerNodes  // SlotsPerFSMPage
	fsmTreeDepth     = 3                         // FSM_TREE_DEPTH
	fsmBlocksPerLeaf = pg.BlockNumber(fsmSlotsPerPage)
)

// fsmAddress tells the block of the free space map's leaf page that has a heap block's slot, and the slot (fsm_get_location, fsm_logical_to_physical).
func fsmAddress(heap pg.BlockNumber) (block pg.BlockNumber, slot int) {
	leaf := heap / fsmBlocksPerLeaf
	for range fsmTreeDepth {
		block += leaf + 1
		leaf /= fsmBlocksPerLeaf
	}
	return block - 1, int(heap % fsmBlocksPerLeaf)
}

// fsmTruncate forgets the free space of all heap blocks from d.Main's on (fsm_truncate_avail, fsm_rebuild_page). Upper pages keep what they say
// of this one: a free space map is a hint.
func fsmTruncate(page pg.Page, d *Delta) (bool, error) {
	if len(d.Main) != 4 {
		return false, errors.New("malformed heap block")
	}
	heap := binary.LittleEndian.Uint32(d.Main)
	block, slot := fsmAddress(heap)
	if block != d.Key.Block {
		return false, fmt.Errorf("heap block %d is not in this page of the map", heap)
	}
	if page.IsNew() {
		return false, nil
	}
	nodes := page[fsmNodesAt:]
	changed := false
	for i := fsmInnerNodes + slot; i < fsmNodes; i++ {
		changed = changed || nodes[i] != 0
		nodes[i] = 0
	}
	if !changed {
		return false, nil
	}
	for i := fsmInnerNodes - 1; i >= 0; i-- {
		var v uint8
		if l := 2*i + 1; l < fsmNodes {
			v = nodes[l]
		}
		if r := 2*i + 2; r < fsmNodes {
			v = max(v, nodes[r])
		}
		nodes[i] = v
	}
	return true, nil
}
