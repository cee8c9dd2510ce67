package simpg

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

// This file keeps the physical replication slots. As in PostgreSQL 15, an invalidated slot only loses its position: a
// client may still stream with it, and its first report makes it valid again.

type slot struct {
	name    string
	restart pg.LSN   // 0 if it is invalidated
	user    *session // nil unless it is active
}

// Slot is the state of a replication slot.
type Slot struct {
	Name    string
	Restart pg.LSN
	Active  bool
	Lost    bool
}

// Slots returns all slots, ordered by name.
func (s *Server) Slots() []Slot {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []Slot
	for _, name := range slices.Sorted(maps.Keys(s.slots)) {
		slot := s.slots[name]
		list = append(list, Slot{Name: name, Restart: slot.restart, Active: slot.user != nil, Lost: slot.restart < s.oldest})
	}
	return list
}

// DropSlot ends the walsender of a slot, and drops the slot.
func (s *Server) DropSlot(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.seizeSlot(name); err != nil {
		return err
	}
	delete(s.slots, name)
	return nil
}

// InvalidateSlot treats a slot as if it had exceeded max_slot_wal_keep_size. The next Checkpoint removes its WAL.
func (s *Server) InvalidateSlot(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot, err := s.seizeSlot(name)
	if err != nil {
		return err
	}
	slot.restart = 0
	return nil
}

// seizeSlot is idleSlot after ending the slot's walsender.
func (s *Server) seizeSlot(name string) (*slot, error) {
	if slot := s.slots[name]; slot != nil && slot.user != nil {
		slot.user.end()
	}
	return s.idleSlot(name)
}

func (s *Server) idleSlot(name string) (*slot, error) {
	slot := s.slots[name]
	if slot == nil {
		return nil, sqlError(codeUndefinedObject, "replication slot %q does not exist", name)
	}
	if slot.user != nil {
		return nil, sqlError(codeObjectInUse, "replication slot %q is active for PID %d", name, slot.user.pid)
	}
	return slot, nil
}

// slotsIn returns the slots that a list of SQL literals names, ordered by name.
func (s *Server) slotsIn(literals string) []*slot {
	var found []*slot
	for _, name := range slices.Sorted(maps.Keys(s.slots)) {
		if strings.Contains(literals, "'"+name+"'") {
			found = append(found, s.slots[name])
		}
	}
	return found
}

func (c *session) createSlot(args []string) (result, error) {
	s, name := c.server, args[0]
	if s.slots[name] != nil {
		return result{}, sqlError(codeDuplicateObject, "replication slot %q already exists", name)
	}
	if len(s.slots) == maxSlots {
		return result{}, sqlError(codeLimitExceeded, "all replication slots are in use")
	}
	s.slots[name] = &slot{name: name, restart: s.control.Copy.Redo}
	return oneRow(name, "0/0", null, null), nil
}

func (c *session) readSlot(args []string) (result, error) {
	slot := c.server.slots[args[0]]
	switch {
	case slot == nil:
		return oneRow(null, null, null), nil
	case slot.restart == 0:
		return oneRow("physical", null, null), nil
	}
	timeline := c.server.wal.history.TimelineAt(slot.restart)
	return oneRow("physical", slot.restart.String(), fmt.Sprint(timeline)), nil
}

func (c *session) dropSlot(args []string) (result, error) {
	if _, err := c.server.idleSlot(args[0]); err != nil {
		return result{}, err
	}
	delete(c.server.slots, args[0])
	return result{}, nil
}

func (c *session) advanceSlot(args []string) (result, error) {
	to, err := pg.ParseLSN(args[1])
	if err != nil {
		return result{}, c.server.refuseUnknown("pg_replication_slot_advance to " + args[1])
	}
	to = min(to, c.server.wal.end)
	slot, err := c.server.idleSlot(args[0])
	if err != nil {
		return result{}, err
	}
	if slot.restart == 0 {
		return result{}, sqlError(codeNotInState, "replication slot %q cannot be advanced", slot.name)
	}
	if to < slot.restart {
		return result{}, sqlError(codeNotInState, "cannot advance replication slot to %s, minimum is %s", to, slot.restart)
	}
	slot.restart = to
	return oneRow(fmt.Sprintf("(%s,%s)", slot.name, to)), nil
}

func (c *session) listSlots(args []string) (result, error) {
	s := c.server
	keep, err := pg.ParseSize(s.recording.Settings["max_slot_wal_keep_size"])
	if err != nil {
		return result{}, err
	}
	list := result{Columns: 9}
	for _, slot := range s.slotsIn(args[0]) {
		active, pid := "f", null
		if slot.user != nil {
			active, pid = "t", strconv.Itoa(slot.user.pid)
		}
		restart, retained := null, null
		if slot.restart != 0 {
			restart = slot.restart.String()
			retained = fmt.Sprint(int64(s.wal.end - slot.restart))
		}
		status, safe := "reserved", fmt.Sprint(keep+int64(segmentEnd(slot.restart)-s.wal.end))
		switch {
		case slot.restart >= s.oldest:
		case slot.restart != 0 && slot.user != nil:
			status = "unreserved"
		default:
			status, safe = "lost", null
		}
		list.Rows = append(list.Rows, []string{slot.name, "t", active, pid, restart, status, safe, null, retained})
	}
	return list, nil
}
