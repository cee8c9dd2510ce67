package main

import (
	"errors"
	"slices"
	"testing"

	"everpage/wal/pg"
)

func TestOracleRejectsAnotherPage(t *testing.T) {
	right := make(pg.Page, pg.BlockSize)
	right[pg.BlockSize-1] = 1
	o := &pageOracle{pages: []pg.Page{slices.Clone(right)}}
	if err := o.mask(0, o.pages[0]); err != nil {
		t.Fatal(err)
	}
	if err := o.check(0, right); err != nil {
		t.Errorf("the same page: %v", err)
	}
	if err := o.check(0, make(pg.Page, pg.BlockSize)); !errors.Is(err, errWrongPage) {
		t.Errorf("another page: got error %v", err)
	}
}
