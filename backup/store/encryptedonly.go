package store

// This file implements the key file's line "encrypted-only". Without it, whoever can write to a store can replace its
// objects by plain ones.

import (
	"context"
	"errors"
	"fmt"
)

// firstClaim is written before any backup, and never deleted. Its plaintext is a JSON object.
const firstClaim = "owner/0000000000000001"

// plainHead judges an object without the header of encryption. A forbidden one is corrupt, and is repaired as such.
func (e *Encrypted) plainHead(name string) (head, error) {
	if e.keys.encryptedOnly {
		err := fmt.Errorf("it is not encrypted, and %s has the line %q", e.keys.file, encryptedOnlyLine)
		return head{}, &Error{Op: "get", Name: name, Kind: ErrCorrupt, Err: err}
	}
	return head{plain: true}, nil
}

// checkBeganEncrypted refuses the line for a store that began without encryption. Its intact objects would count as
// damage, and a recovery would give them up.
func (e *Encrypted) checkBeganEncrypted(ctx context.Context) error {
	if !e.keys.encryptedOnly {
		return nil
	}
	claimed := false
	err := e.Store.List(ctx, firstClaim, func(i Info) error {
		claimed = claimed || (i.Name == firstClaim && i.Size > 0)
		return nil
	})
	if err != nil || !claimed {
		return err
	}
	start, err := ReadAll(ctx, e.Store, firstClaim, 0, 1)
	switch {
	case errors.Is(err, ErrArchived): // a recovery does without the claim
		return nil
	case err != nil:
		return err
	case start[0] != '{':
		return nil
	}
	err = fmt.Errorf("%s has the line %q; if %s was always encrypted, somebody has replaced its objects; "+
		"remove that line only if it began without encryption", e.keys.file, encryptedOnlyLine, e.Store)
	return &Error{Op: "open", Name: firstClaim, Kind: ErrKey, Err: err, summary: "it is not encrypted"}
}
