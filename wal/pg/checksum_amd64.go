package pg

import "golang.org/x/sys/cpu"

func checksumBlock(p *[BlockSize]byte) uint32 {
	if cpu.X86.HasAVX2 {
		return checksumAVX2(p, &checksumSeeds)
	}
	return checksumPortable(p)
}

// checksumAVX2 is checksumPortable with all 32 sums in vector registers.
//
//go:noescape
func checksumAVX2(p *[BlockSize]byte, seeds *[32]uint32) uint32
