//go:build long

package rowtrace_test

import "testing"

// The versions exceed one window.
func TestTraceOfCounter(t *testing.T) {
	checkTraces(t, []traceCase{{want: [4]int{0, 1, 0, 1},
		later: "set synchronous_commit = off | do 'begin for i in 1..100000 loop update @ set n = n + 1; commit; end loop; end'"}})
}
