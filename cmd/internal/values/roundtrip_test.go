package values

import (
	"testing"
	"time"

	"everpage/wal/pg"
)

func TestOwnOutputIsReadBack(t *testing.T) {
	for _, want := range []int64{0, 8192, 48 << 10, 1536 << 20, 50 << 40} {
		for _, text := range []string{Size(want), sizeValue[int64]{&want}.String()} {
			if got, err := pg.ParseSize(text); err != nil || got != want {
				t.Errorf("%q is %d, error: %v", text, got, err)
			}
		}
	}
	for _, want := range []time.Duration{time.Second, 330 * time.Second, 125 * time.Minute, day, 7*day + 3*time.Hour} {
		for _, text := range []string{Age(want), SpanInWords(want), (*spanValue)(&want).String()} {
			if got, err := ParseSpan(text); err != nil || got != want {
				t.Errorf("%q is %s, error: %v", text, got, err)
			}
		}
	}
	want := time.Date(2026, 3, 1, 12, 0, 7, 961697000, time.UTC)
	for _, zone := range []string{"UTC", "America/St_Johns", "Europe/Berlin"} {
		t.Setenv("PGTZ", zone)
		for _, text := range []string{Time(pg.TimestampOf(want)), want.Format(ZonedLayout), want.Format(time.RFC3339Nano)} {
			written, err := ParseTime(text)
			if err != nil {
				t.Fatal(err)
			}
			if got, err := written.Resolve(Context{}); err != nil || !got.At.Equal(want) {
				t.Errorf("%q is %s, error: %v", text, got.At, err)
			}
		}
	}
}
