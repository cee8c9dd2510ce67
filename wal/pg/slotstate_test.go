package pg

import (
	"encoding/binary"
	"hash/crc32"
	"testing"
)

// The end-to-end tests read the files of real servers.
func TestCorruptSlotStateIsRejected(t *testing.T) {
	le := binary.LittleEndian
	state := make([]byte, 200)
	le.PutUint32(state, slotMagic)
	le.PutUint64(state[offSlotRestart:], 77)
	le.PutUint32(state[offSlotChecksum:], crc32.Checksum(state[offSlotChecksummed:], crc32.MakeTable(crc32.Castagnoli)))
	if got, err := ReadSlotState(state); err != nil || got != (SlotState{Persistent: true, Restart: 77}) {
		t.Fatalf("got %+v and error %v", got, err)
	}
	for i := range state {
		_, truncated := ReadSlotState(state[:i])
		state[i] ^= 1
		_, flipped := ReadSlotState(state)
		state[i] ^= 1
		if truncated == nil || flipped == nil {
			t.Errorf("at byte %d: errors %v and %v", i, truncated, flipped)
		}
	}
}
