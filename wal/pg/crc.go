package pg

import "hash/crc32"

// CRC32C updates a CRC-32C with b, like crc32.Update; the initial value is 0. It is much faster on short input, such as
// most records and versions, because the standard library processes partial words byte by byte.
func CRC32C(crc uint32, b []byte) uint32 {
	if n := len(b); n > 0 && n <= shortCRC {
		return shortCastagnoli(crc, &b[0], n)
	}
	return crc32.Update(crc, castagnoli, b)
}
