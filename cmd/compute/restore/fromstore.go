package restore

import (
	"errors"
	"fmt"
	"io/fs"

	"everpage/pageapi/datadir"
)

// This file has what is different with Env.Backup, where no node remains once the command has ended.

// discardIncomplete removes what a failed restore has written, since it may be repeated without a damaged object.
func discardIncomplete(tree *datadir.Tree, o owner, failure error) error {
	incomplete, ok := errors.AsType[*datadir.IncompleteError](failure)
	if !ok || errors.Is(failure, fs.ErrExist) { // another command writes there
		return failure
	}
	if err := datadir.Discard(tree, incomplete.Dir, o.Owner); err != nil {
		return errors.Join(failure, err)
	}
	return incomplete.Err
}

// unreservedNote explains a timeline that is above all that the object store knows, but that no cluster has recorded.
func unreservedNote(tree *datadir.Tree) string {
	return fmt.Sprintf("no cluster has reserved timeline %d, so another server may use it too: if this copy becomes a primary, "+
		`give it an empty WAL archive, and attach it with "everpage attach CONNINFO --new-history"`, tree.Timeline)
}
