//go:build !amd64

package pg

func checksumBlock(p *[BlockSize]byte) uint32 { return checksumPortable(p) }
