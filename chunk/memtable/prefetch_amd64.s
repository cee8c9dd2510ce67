#include "textflag.h"

// func prefetch(value []byte)
TEXT ·prefetch(SB), NOSPLIT, $0-24
	MOVQ       value_base+0(FP), AX
	MOVQ       value_len+8(FP), CX
	PREFETCHT0 (AX)
	PREFETCHT0 -1(AX)(CX*1)
	RET
