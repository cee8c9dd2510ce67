#include "textflag.h"

// MIX is mix for eight sums. Y8 holds checksumPrime.
#define MIX(sums, tmp) \
	VPMULLD Y8, sums, tmp;  \
	VPSRLD  $17, sums, sums; \
	VPXOR   tmp, sums, sums

#define MIXALL \
	MIX(Y0, Y4); \
	MIX(Y1, Y5); \
	MIX(Y2, Y6); \
	MIX(Y3, Y7)

// func checksumAVX2(p *[BlockSize]byte, seeds *[32]uint32) uint32
TEXT ·checksumAVX2(SB), NOSPLIT, $0-20
	MOVQ         p+0(FP), SI
	MOVQ         seeds+8(FP), DI
	MOVL         $16777619, AX
	VMOVD        AX, X8
	VPBROADCASTD X8, Y8
	VMOVDQU      (DI), Y0
	VMOVDQU      32(DI), Y1
	VMOVDQU      64(DI), Y2
	VMOVDQU      96(DI), Y3

	// pd_checksum is the low half of word 2. It counts as zero, so it is XORed in twice.
	MOVWLZX 8(SI), AX
	VMOVD   AX, X4
	VPSLLDQ $8, X4, X4
	VPXOR   Y4, Y0, Y0
	MOVL    $64, CX

row:
	VPXOR (SI), Y0, Y0
	VPXOR 32(SI), Y1, Y1
	VPXOR 64(SI), Y2, Y2
	VPXOR 96(SI), Y3, Y3
	MIXALL
	ADDQ  $128, SI
	DECL  CX
	JNZ   row

	// Two rounds of zeroes mix the last row. Then all sums are XORed together.
	MIXALL
	MIXALL
	VPXOR        Y1, Y0, Y0
	VPXOR        Y3, Y2, Y2
	VPXOR        Y2, Y0, Y0
	VEXTRACTI128 $1, Y0, X1
	VPXOR        X1, X0, X0
	VPSRLDQ      $8, X0, X1
	VPXOR        X1, X0, X0
	VPSRLDQ      $4, X0, X1
	VPXOR        X1, X0, X0
	VMOVD        X0, AX
	VZEROUPPER
	MOVL         AX, ret+16(FP)
	RET
