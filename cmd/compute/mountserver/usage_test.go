package mountserver

import (
	"testing"
	"time"
)

func TestSpaceIsMeasuredSoonerWhileItChanges(t *testing.T) {
	const took, measured = time.Minute, 1000
	for _, c := range []struct {
		name      string
		ago       time.Duration
		fileBytes int64
		want      bool
	}{
		{"changed just now", took, measured + 1, false},
		{"changed", pauseWhileChanging * took, measured + 1, true},
		{"at rest", pauseWhileChanging * took, measured, false},
		{"at rest for long", pauseAtRest * took, measured, true},
	} {
		m := usageMeter{measuredAt: time.Now().Add(-c.ago), took: took, fileBytes: measured}
		if got := m.isDue(c.fileBytes); got != c.want {
			t.Errorf("%s: isDue = %v, want %v", c.name, got, c.want)
		}
	}
}
