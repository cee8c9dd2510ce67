package pg

import "encoding/binary"

// checksumPrime is the multiplier of FNV-1a.
const checksumPrime = 16777619

// checksumSeeds are the start values of the 32 interleaved sums (checksumBaseOffsets): part of the format.
var checksumSeeds = [32]uint32{
	0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
	0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
	0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
	0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
}

// Checksum computes pd_checksum for a page without modifying it (pg_checksum_page). block is relative to the fork, not
// the segment. A new page (IsNew) has no checksum, and must be written unchanged.
func Checksum(page Page, block BlockNumber) uint16 {
	return uint16((checksumBlock((*[BlockSize]byte)(page))^block)%65535 + 1)
}

// checksumPortable is pg_checksum_block, with pd_checksum taken as zero.
func checksumPortable(p *[BlockSize]byte) uint32 {
	// The page is 64 rows of 32 words; word j of each row goes into sum j. Eight sums fit the registers, so it is read in four passes,
	// the first row of the first apart: it holds pd_checksum, which counts as zero.
	var first [32]byte
	copy(first[:], p[:32])
	first[offPageChecksum], first[offPageChecksum+1] = 0, 0

	var sum uint32
	for lane := 0; lane < 32; lane += 8 {
		s := (*[8]uint32)(checksumSeeds[lane:])
		s0, s1, s2, s3, s4, s5, s6, s7 := s[0], s[1], s[2], s[3], s[4], s[5], s[6], s[7]
		row := &first
		if lane != 0 {
			row = (*[32]byte)(p[4*lane:])
		}
		for next := 4*lane + 128; ; next += 128 {
			s0 = mix(s0 ^ binary.LittleEndian.Uint32(row[0:]))
			s1 = mix(s1 ^ binary.LittleEndian.Uint32(row[4:]))
			s2 = mix(s2 ^ binary.LittleEndian.Uint32(row[8:]))
			s3 = mix(s3 ^ binary.LittleEndian.Uint32(row[12:]))
			s4 = mix(s4 ^ binary.LittleEndian.Uint32(row[16:]))
			s5 = mix(s5 ^ binary.LittleEndian.Uint32(row[20:]))
			s6 = mix(s6 ^ binary.LittleEndian.Uint32(row[24:]))
			s7 = mix(s7 ^ binary.LittleEndian.Uint32(row[28:]))
			if next >= BlockSize {
				break
			}
			row = (*[32]byte)(p[next:])
		}
		// Two rounds of zeroes mix the last row.
		sum ^= mix(mix(s0)) ^ mix(mix(s1)) ^ mix(mix(s2)) ^ mix(mix(s3)) ^ mix(mix(s4)) ^ mix(mix(s5)) ^ mix(mix(s6)) ^ mix(mix(s7))
	}
	return sum
}

// mix is one FNV-1a step with the high bits shifted back in, after the value was XORed in.
func mix(v uint32) uint32 { return v*checksumPrime ^ v>>17 }

// SetChecksum computes and sets pd_checksum, unless the page is new (PageSetChecksumInplace).
func (p Page) SetChecksum(block BlockNumber) {
	if !p.IsNew() {
		p.SetStoredChecksum(Checksum(p, block))
	}
}

// ChecksumRow is the number of bytes in which each of the checksum's interleaved sums has one word.
const ChecksumRow = 4 * len(checksumSeeds)

// BalanceChecksum overwrites the ChecksumRow bytes before end, so that p[:end] contributes to a checksum exactly what
// old[:end] does. end is a multiple of 4, and those bytes lie behind the page header.
func (p Page) BalanceChecksum(old Page, end int) {
	start := end - ChecksumRow
	have := partialSums(p[:start])
	want := partialSums(old[:start])
	for at := start; at < end; at += 4 {
		lane := at % ChecksumRow / 4
		word := binary.LittleEndian.Uint32(old[at:])
		binary.LittleEndian.PutUint32(p[at:], word^want[lane]^have[lane])
	}
}

// partialSums returns the interleaved sums after the first words of a page.
func partialSums(prefix []byte) [32]uint32 {
	sums := checksumSeeds
	for at := 0; at < len(prefix); at += 4 {
		word := binary.LittleEndian.Uint32(prefix[at:])
		if at == offPageChecksum {
			word &^= 0xFFFF
		}
		lane := at % ChecksumRow / 4
		sums[lane] = mix(sums[lane] ^ word)
	}
	return sums
}
