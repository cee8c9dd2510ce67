package pg

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// SlotState is the part of pg_replslot/NAME/state (ReplicationSlotOnDisk) that is the same in all major versions.
type SlotState struct {
	Database   Oid  // 0 for a physical slot
	Persistent bool // otherwise the server deletes it at its start
	Restart    LSN  // of the oldest WAL that it needs; 0: none
}

const (
	slotMagic = 0x1051CA1

	offSlotChecksum    = 4
	offSlotChecksummed = 8
	offSlotDatabase    = 80
	offSlotPersistency = 84
	offSlotRestart     = 96
)

// ReadSlotState decodes the file of a replication slot. No server starts with one that it rejects.
func ReadSlotState(b []byte) (SlotState, error) {
	le := binary.LittleEndian
	if len(b) < offSlotRestart+8 || le.Uint32(b) != slotMagic {
		return SlotState{}, errors.New("its state file has an unknown format")
	}
	if crc32.Checksum(b[offSlotChecksummed:], crc32.MakeTable(crc32.Castagnoli)) != le.Uint32(b[offSlotChecksum:]) {
		return SlotState{}, errors.New("its state file has an incorrect checksum")
	}
	return SlotState{
		Database:   le.Uint32(b[offSlotDatabase:]),
		Persistent: le.Uint32(b[offSlotPersistency:]) == 0,
		Restart:    LSN(le.Uint64(b[offSlotRestart:])),
	}, nil
}
