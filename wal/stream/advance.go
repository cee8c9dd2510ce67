package stream

import (
	"context"
	"fmt"

	"everpage/wal/pg"
)

// AdvanceSlot advances an inactive physical slot, so that the server may remove the WAL before to. It needs an SQL
// connection with the replication privilege. It never moves a slot backward, or beyond the server's flush position. It
// returns ErrSlotMissing or ErrSlotLost for an unusable slot.
func AdvanceSlot(ctx context.Context, c *Conn, name string, to pg.LSN) error {
	if err := checkSlotName(name); err != nil {
		return err
	}
	slots, err := Slots(ctx, c, name)
	if err != nil {
		return err
	}
	switch {
	case len(slots) == 0:
		return fmt.Errorf("%s: slot %s: %w", c.where, name, ErrSlotMissing)
	case !slots[0].Physical:
		return fmt.Errorf("%s: slot %s: %w", c.where, name, ErrSlotLogical)
	case slots[0].Lost() || slots[0].RestartLSN == 0:
		return fmt.Errorf("%s: slot %s: %w (it retains no WAL)", c.where, name, ErrSlotLost)
	case slots[0].RestartLSN >= to:
		return nil
	}
	_, err = c.rows(ctx, fmt.Sprintf("SELECT pg_replication_slot_advance(%s, %s)", quoteLiteral(name), quoteLiteral(to.String())))
	if sqlState(err) == codeObjectInUse {
		return fmt.Errorf("%s: slot %s: %w: %w", c.where, name, ErrSlotActive, err)
	}
	if err != nil {
		return fmt.Errorf("%s: slot %s: %w", c.where, name, serverError(err))
	}
	return nil
}
