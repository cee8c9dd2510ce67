package damage

import (
	"errors"
	"testing"

	"everpage/chunk"
)

func TestReportSaysWhetherItIsPartial(t *testing.T) {
	failure := errors.New("the disk failed")
	for _, c := range []struct {
		name        string
		damaged     int
		scanError   error
		wantListed  int
		wantPartial bool
	}{
		{"no damage", 0, nil, 0, false},
		{"as many relations as fit", maxRelations, nil, maxRelations, false},
		{"one more", maxRelations + 1, nil, maxRelations, true},
		{"a failure at once", 0, failure, 0, true},
		{"a failure after some relations", 3, failure, 3, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			report, err := collect(func(visit func(*chunk.DamagedError) error) error {
				var page chunk.DamagedError
				for range c.damaged {
					page.Key.Rel++
					if err := visit(&page); err != nil {
						return err
					}
				}
				return c.scanError
			})
			if !errors.Is(err, c.scanError) {
				t.Errorf("the error is %v, want %v", err, c.scanError)
			}
			if len(report.Relations) != c.wantListed || report.Partial != c.wantPartial {
				t.Errorf("%d relations, partial %t; want %d, %t", len(report.Relations), report.Partial, c.wantListed, c.wantPartial)
			}
		})
	}
}
