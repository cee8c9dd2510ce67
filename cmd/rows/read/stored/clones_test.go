package stored

import "testing"

func TestStartFailsWithoutCloneFunc(t *testing.T) {
	var clones Clones
	if _, err := clones.Start(t.Context(), 1); err == nil {
		t.Error("a clone has started")
	}
	if err := clones.Close(); err != nil {
		t.Error(err)
	}
}
