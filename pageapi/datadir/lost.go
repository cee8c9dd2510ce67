package datadir

import "errors"

// This file defines how a reader of relation pages reports proven damage. Test for both errors with errors.Is. No other
// error says anything about a page, which may be intact and merely out of reach.

// ErrPageLost matches the error of a read of one block whose damage is proven: the primary's page was bad, redo cannot
// produce it, or the only copy of a version that it needs is corrupt. Every replica has said so, after asking the other
// replicas and the object store. The error's text has the cause, and names the object if there is one.
var ErrPageLost = errors.New("the page is lost")

// ErrSomePageLost matches the error of a read of several blocks, one of which a replica reports as lost. It proves
// nothing about any of them. Read them again in smaller parts, down to single blocks.
var ErrSomePageLost = errors.New("one of the pages may be lost")
