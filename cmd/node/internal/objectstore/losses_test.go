package objectstore

import (
	"strings"
	"testing"
)

func TestLossesOfARecoveryStopCollection(t *testing.T) {
	var o Objects
	o.opt.Data = t.TempDir()
	if err := SaveLosses(o.opt.Data, []Loss{{Text: "a gap in the WAL"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := o.beginCollection(t.Context()); err == nil || !strings.Contains(err.Error(), "until the losses of the recovery") {
		t.Errorf("the start of a collection: %v", err)
	}
}
