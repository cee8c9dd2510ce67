package stream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"everpage/wal/pg"
)

// Replication slot errors.
var (
	// ErrSlotMissing means that the slot does not exist, so the server may have removed WAL that is still needed.
	ErrSlotMissing = errors.New("replication slot does not exist")
	// ErrSlotLost means that the server invalidated the slot, for example because of max_slot_wal_keep_size.
	ErrSlotLost = errors.New("replication slot was invalidated by the server")
	// ErrSlotActive means that another connection uses the slot, possibly our own last one, until the server notices
	// its end.
	ErrSlotActive = errors.New("replication slot is in use")
	// ErrSlotLogical means that a logical slot has the name.
	ErrSlotLogical = errors.New("replication slot is logical")
)

// holdNode is the name that no node may have: its slot is the cluster's own.
const holdNode = "hold"

// NodeSlot names a node's slot, everpage_<cluster>_<node>: lower case, everything but letters and digits an underscore.
// A name that is too long is cut and ends with a hash of the whole.
func NodeSlot(cluster, node string) (string, error) {
	if cluster == "" || node == "" {
		return "", errors.New("a slot name requires a cluster name and a node name")
	}
	if pg.SlotPart(node) == holdNode {
		return "", fmt.Errorf("node name %q is reserved for the cluster's own slot; choose another name", node)
	}
	return pg.SlotName(cluster, node), nil
}

// HoldSlot returns the name of the slot that retains WAL until it is in the cluster's object store.
func HoldSlot(cluster string) (string, error) {
	if cluster == "" {
		return "", errors.New("a slot name requires a cluster name")
	}
	return pg.SlotName(cluster, holdNode), nil
}

func checkSlotName(name string) error {
	if name == "" || len(name) > pg.MaxSlotName || pg.SlotPart(name) != name {
		return fmt.Errorf("invalid slot name %q: use 1 to %d of the characters a-z, 0-9 and _", name, pg.MaxSlotName)
	}
	return nil
}

// Slot is a physical slot as the replication protocol shows it.
type Slot struct {
	Name       string        `json:"name"`
	Created    bool          `json:"created"`               // by this call
	RestartLSN pg.LSN        `json:"restart_lsn,omitempty"` // WAL is kept from here on; 0 if unknown, as on 14
	Timeline   pg.TimelineID `json:"restart_timeline,omitempty"`
}

// EnsureSlot creates the physical slot if it does not exist, reserving WAL from the last checkpoint. On PostgreSQL 15
// and later, it also recreates a slot that was invalidated or never reserved WAL.
func EnsureSlot(ctx context.Context, c *Conn, name string) (Slot, error) {
	if err := checkSlotName(name); err != nil {
		return Slot{}, err
	}
	if c.major >= 15 {
		s, err := ReadSlot(ctx, c, name)
		switch {
		case err == nil:
			return s, nil
		case errors.Is(err, ErrSlotLost):
			if err := DropSlot(ctx, c, name); err != nil {
				return Slot{}, err
			}
		case !errors.Is(err, ErrSlotMissing):
			return Slot{}, err
		}
	} else if exists, err := slotExists(ctx, c, name); err == nil && exists {
		return Slot{Name: name}, nil
	}
	_, err := c.rows(ctx, "CREATE_REPLICATION_SLOT "+name+" PHYSICAL RESERVE_WAL")
	switch {
	case sqlState(err) == codeDuplicateObject: // another node has just created it, or PostgreSQL 14 could not be asked
		return Slot{Name: name}, nil
	case sqlState(err) == "53400":
		return Slot{}, fmt.Errorf("%s: slot %s: %w; increase max_replication_slots and restart the server, or drop unused slots", c.where, name, serverError(err))
	case err != nil:
		return Slot{}, fmt.Errorf("%s: slot %s: %w", c.where, name, serverError(err))
	}
	s := Slot{Name: name}
	if c.major >= 15 {
		if s, err = ReadSlot(ctx, c, name); err != nil {
			return Slot{}, err
		}
	}
	s.Created = true
	return s, nil
}

// ReadSlot reads a physical slot over a replication connection, from a server of 15 or later. It returns
// ErrSlotMissing, ErrSlotLost or ErrSlotLogical for an unusable slot.
func ReadSlot(ctx context.Context, c *Conn, name string) (Slot, error) {
	if err := checkSlotName(name); err != nil {
		return Slot{}, err
	}
	row, err := c.row(ctx, "READ_REPLICATION_SLOT "+name, 3)
	if sqlState(err) == codeFeatureNotSupported {
		return Slot{}, fmt.Errorf("%s: slot %s: %w; drop it, or choose another node name", c.where, name, ErrSlotLogical)
	}
	if err != nil {
		return Slot{}, fmt.Errorf("%s: slot %s: %w", c.where, name, err)
	}
	if row[0] == nil {
		return Slot{}, fmt.Errorf("%s: slot %s: %w", c.where, name, ErrSlotMissing)
	}
	if row[1] == nil || row[2] == nil {
		return Slot{}, fmt.Errorf("%s: slot %s: %w (it retains no WAL)", c.where, name, ErrSlotLost)
	}
	s := Slot{Name: name}
	if s.RestartLSN, err = pg.ParseLSN(string(row[1])); err != nil {
		return Slot{}, fmt.Errorf("%s: slot %s: %w", c.where, name, err)
	}
	tli, err := strconv.ParseUint(string(row[2]), 10, 32)
	if err != nil {
		return Slot{}, fmt.Errorf("%s: slot %s: invalid timeline %q", c.where, name, row[2])
	}
	s.Timeline = pg.TimelineID(tli)
	return s, nil
}

// DropSlot drops a slot over a replication connection. A slot that does not exist is not an error.
func DropSlot(ctx context.Context, c *Conn, name string) error {
	if err := checkSlotName(name); err != nil {
		return err
	}
	if exists, err := slotExists(ctx, c, name); err == nil && !exists {
		return nil
	}
	_, err := c.rows(ctx, "DROP_REPLICATION_SLOT "+name)
	switch sqlState(err) {
	case codeUndefinedObject:
		return nil
	case codeObjectInUse:
		return fmt.Errorf("%s: slot %s: %w: %w", c.where, name, ErrSlotActive, err)
	}
	if err != nil {
		return fmt.Errorf("%s: slot %s: %w", c.where, name, serverError(err))
	}
	return nil
}

// slotQuestionTimeout bounds the second connection of slotExists, whose callers can do without its answer.
const slotQuestionTimeout = 2 * time.Second

// slotExists reports whether the server of a replication connection has a slot. Creating or dropping it would tell, too,
// but with an error in the server's log.
//
// PostgreSQL 14 tells only an SQL connection. A proxy may lead that to another server, so the answer counts only if the
// server also has the first connection.
func slotExists(ctx context.Context, c *Conn, name string) (bool, error) {
	if c.major >= 15 {
		row, err := c.row(ctx, "READ_REPLICATION_SLOT "+name, 1)
		if err != nil {
			return false, err
		}
		return row[0] != nil, nil
	}
	if c.pgc == nil {
		return false, errClosed
	}
	_, conninfo, err := AtAddress(c.conninfo, c.address)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, slotQuestionTimeout)
	defer cancel()
	sql, err := c.via.Connect(ctx, conninfo, SQL, "everpage slots")
	if err != nil {
		return false, err
	}
	defer sql.Close()
	row, err := sql.row(ctx, fmt.Sprintf("SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = %s) FROM pg_stat_replication WHERE pid = %d",
		quoteLiteral(name), c.pgc.PID()), 1)
	if err != nil {
		return false, err
	}
	return string(row[0]) == "t", nil
}

// CreateSlotSQL returns SQL that creates a slot as EnsureSlot does.
func CreateSlotSQL(name string) string {
	return "SELECT pg_create_physical_replication_slot(" + quoteLiteral(name) + ", true);"
}

// DropSlotSQL returns SQL that drops the named slots if they exist.
func DropSlotSQL(names ...string) string {
	return "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name IN (" + quoteLiterals(names) + ");"
}

// SlotStatus is a slot as pg_replication_slots shows it.
type SlotStatus struct {
	Name        string `json:"name"`
	Physical    bool   `json:"physical"`
	Active      bool   `json:"active"`
	ActivePID   int    `json:"active_pid,omitempty"`
	RestartLSN  pg.LSN `json:"restart_lsn"`            // 0: it keeps no WAL
	WALStatus   string `json:"wal_status"`             // reserved, extended, unreserved, lost; empty if it keeps no WAL
	SafeWALSize int64  `json:"safe_wal_size"`          // bytes that may be written before WAL is lost; -1 unbounded
	Retained    int64  `json:"retained"`               // bytes from RestartLSN to the end of the WAL
	Invalidated string `json:"invalidation,omitempty"` // 17 and later: why it was invalidated
}

// Lost reports whether the server invalidated the slot.
func (s SlotStatus) Lost() bool { return s.WALStatus == "lost" || s.Invalidated != "" }

// Slots reads slots over an SQL connection; any role may. Slots that do not exist are left out.
func Slots(ctx context.Context, c *Conn, names ...string) ([]SlotStatus, error) {
	if len(names) == 0 {
		return nil, nil
	}
	reason := "NULL"
	if c.major >= 17 {
		reason = "invalidation_reason"
	}
	rows, err := c.rows(ctx, `SELECT slot_name, slot_type = 'physical', active, active_pid, restart_lsn, wal_status, safe_wal_size, `+reason+`,
		pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
			ELSE pg_current_wal_lsn() END, restart_lsn)
		FROM pg_replication_slots WHERE slot_name IN (`+quoteLiterals(names)+`) ORDER BY slot_name COLLATE "C"`)
	if err != nil {
		return nil, fmt.Errorf("%s: replication slots: %w", c.where, serverError(err))
	}
	var out []SlotStatus
	for _, row := range rows {
		s := SlotStatus{
			Name: string(row[0]), Physical: string(row[1]) == "t", Active: string(row[2]) == "t",
			WALStatus: string(row[5]), SafeWALSize: -1, Invalidated: string(row[7]),
		}
		var errs []error
		number := func(b []byte, into *int64) {
			if b != nil {
				n, err := strconv.ParseInt(string(b), 10, 64)
				*into, errs = n, append(errs, err)
			}
		}
		var pid int64
		number(row[3], &pid)
		number(row[6], &s.SafeWALSize)
		number(row[8], &s.Retained)
		s.ActivePID, s.Retained = int(pid), max(s.Retained, 0) // a standby that has restarted may be behind its slots
		if row[4] != nil {
			s.RestartLSN, err = pg.ParseLSN(string(row[4]))
			errs = append(errs, err)
		}
		if err := errors.Join(errs...); err != nil {
			return nil, fmt.Errorf("%s: replication slot %s: %w", c.where, s.Name, err)
		}
		out = append(out, s)
	}
	return out, nil
}

// PersistentSlots returns the names of all slots but temporary ones.
func (c *Conn) PersistentSlots(ctx context.Context) (names []string, _ error) {
	rows, err := c.rows(ctx, "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1")
	if err != nil {
		return nil, fmt.Errorf("%s: replication slots: %w", c.where, serverError(err))
	}
	for _, row := range rows {
		names = append(names, string(row[0]))
	}
	return names, nil
}
