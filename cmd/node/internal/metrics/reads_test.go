package metrics

import (
	"slices"
	"testing"
	"time"

	"everpage/chunk"
)

func TestTotalsCoverAllPlaces(t *testing.T) {
	r := NewReads()
	r.Took(chunk.FromMemory, 3*time.Microsecond)
	r.Took(chunk.FromDisk, 50*time.Microsecond)
	r.Fetched(false, time.Millisecond)
	r.Fetched(true, time.Minute)
	got := r.Totals()
	if want := []uint64{0, 1, 1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 3}; got.Pages != 4 || int(got.Seconds) != 60 || !slices.Equal(got.Within, want) {
		t.Errorf("got %v", got)
	}
}
