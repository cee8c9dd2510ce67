package freespace

import (
	"bytes"

	"everpage/wal/pg"
)

// The layout of a free space map (freespace.c, fsmpage.c). It is a tree of pages, stored depth first. Each page is a
// binary tree of bytes, in which a node is the maximum of its children. Its leaves are called slots.
const (
	nodesAt      = pg.PageHeaderSize + 4
	innerNodes   = pg.BlockSize/2 - 1
	slotsAt      = nodesAt + innerNodes
	slotsPerPage = pg.BlockSize - slotsAt
)

// middleBlock locates the nth page of the middle level. The root is block 0.
func middleBlock(n int) int { return 1 + n*(slotsPerPage+1) }

// bottomBlock locates the nth page of the bottom level, whose slots stand for the relation's blocks.
func bottomBlock(n int) int { return middleBlock(n/slotsPerPage) + 1 + n%slotsPerPage }

func pageOf(fork []byte, block int) pg.Page { return fork[block*pg.BlockSize:][:pg.BlockSize] }

// decodeFork returns a byte for each block of the relation, up to the last one with free space.
func decodeFork(fork []byte) (space []byte) {
	for n := 0; bottomBlock(n) < len(fork)/pg.BlockSize; n++ {
		space = append(space, pageOf(fork, bottomBlock(n))[slotsAt:]...)
	}
	return bytes.TrimRight(space, "\x00")
}

// encodeFork is the inverse of decodeFork. Any bytes give a valid map.
func encodeFork(space []byte) []byte {
	fork := make([]byte, (bottomBlock((len(space)-1)/slotsPerPage)+1)*pg.BlockSize)
	maxima := fillLevel(fork, space, bottomBlock)
	maxima = fillLevel(fork, maxima, middleBlock)
	fillPage(fork, 0, maxima)
	return fork
}

// fillLevel writes the pages of one level, and returns the slots of the level above.
func fillLevel(fork, slots []byte, block func(int) int) (maxima []byte) {
	for n := 0; n*slotsPerPage < len(slots); n++ {
		maxima = append(maxima, fillPage(fork, block(n), slots[n*slotsPerPage:]))
	}
	return maxima
}

// fillPage writes a page with as many of the slots as fit, and returns their maximum.
func fillPage(fork []byte, block int, slots []byte) byte {
	page := pageOf(fork, block)
	page.Init(0)
	copy(page[slotsAt:], slots)
	nodes := page[nodesAt:]
	for i := len(nodes) - 1; i > 0; i-- {
		parent := (i - 1) / 2
		nodes[parent] = max(nodes[parent], nodes[i])
	}
	page.SetChecksum(pg.BlockNumber(block)) // a server without checksums ignores it
	return nodes[0]
}
