package verify_test

import (
	"testing"

	"everpage/chunk/verify"
	"everpage/deploy/test/workload"
)

// corpus is a small one of a major, from the cache if it is there.
func corpus(t *testing.T, major int, which workload.Which) *workload.Files {
	t.Helper()
	return workload.New(t, major, nil, which, workload.Options{Seed: 1})
}

func run(t *testing.T, o verify.Options) *verify.Report {
	t.Helper()
	report, err := verify.Run(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return report
}
