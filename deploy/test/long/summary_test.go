package main

import "testing"

func TestFailureSummary(t *testing.T) {
	const output = `=== RUN   TestData
=== RUN   TestData/replica
=== PAUSE TestData/replica
=== RUN   TestData/primary
    primary_test.go:10: a remark
=== CONT  TestData/replica
    replica_test.go:20: too few pages
=== NAME  TestData/primary
    primary_test.go:11: another remark
=== NAME  TestData/replica
    server.go:30: the server's log:
        LOG:  checkpoint starting
--- FAIL: TestData (0.00s)
    --- PASS: TestData/primary (37.35s)
    --- FAIL: TestData/replica (8.86s)
FAIL
`
	const want = `Failed: TestData
Failed: TestData/replica
    replica_test.go:20: too few pages
    server.go:30: the server's log:
`
	if got := failureSummary(output); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
