package slotkeeper

import (
	"context"
	"errors"
	"fmt"

	"everpage/wal/pg"
	"everpage/wal/stream"
)

// ErrInUse says that a cluster with the same slot names follows a server.
var ErrInUse = errors.New("a node of another cluster streams from the server")

// CheckUnused returns ErrInUse if a node streams from a server with one of the known slots, or with any other slot of an
// owner. It is for a source that is not attached, and changes nothing on the server.
func CheckUnused(ctx context.Context, via stream.Connector, conninfo string, id stream.ServerIdentity, owner string, known []string) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	activity, err := via.ReadActivity(ctx, conninfo, id)
	if err != nil {
		return err
	}
	for _, standby := range activity.Standbys {
		if standby.Slot == pg.SlotName(owner, standby.Name) {
			return fmt.Errorf("%w, with slot %s", ErrInUse, standby.Slot)
		}
	}
	// The activity omits nodes that are still catching up.
	c, err := via.ConnectOne(ctx, conninfo, stream.SQL, "everpage slots", id)
	if err != nil {
		return err
	}
	defer c.Close()
	slots, err := stream.Slots(ctx, c, known...)
	if err != nil {
		return err
	}
	for _, slot := range slots {
		if slot.Active {
			return fmt.Errorf("%w, with slot %s", ErrInUse, slot.Name)
		}
	}
	return nil
}
