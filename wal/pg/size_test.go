package pg

import (
	"strings"
	"testing"
)

func TestSizes(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "8192": 8192, "50000000000": 50000000000, "9007199254740993": 9007199254740993, "0x100": 256, "1_000": 1000,
		"100B": 100, "64kB": 64 << 10, "64KB": 64 << 10, "512MiB": 512 << 20, "16MB": 16 << 20, "50GB": 50 << 30, "50 GB": 50 << 30, "50gb": 50 << 30, "1.5GB": 3 << 29,
		"2TB": 2 << 40, "4096TiB": 4 << 50, "0x1B": 27, "7 bytes": 7,
		"50G": 50 << 30, "50Gi": 50 << 30, " 50 g\t": 50 << 30, "512m": 512 << 20, ".5T": 1 << 39, "1PB": 1 << 50, "5 B": 5, "010": 10, "010MB": 10 << 20,
	} {
		got, err := ParseSize(text)
		if got != want || err != nil {
			t.Errorf("%s: %d, %v; want %d", text, got, err, want)
		}
		if back, err := ParseSize(FormatSize(uint64(want))); back != want || err != nil {
			t.Errorf("%d is printed as %s, which is read as %d, %v", want, FormatSize(uint64(want)), back, err)
		}
	}
	for _, bad := range []string{"", " ", "GB", "-1", "-5GB", "50XB", "5iB", "1,5GB", "1,000", "0_10", "0.0001kB", "-1B", "1MBGB", "1.5", "1e9GB", "NaNGB", "9999999999999TB", "9223372036854775808"} {
		if n, err := ParseSize(bad); err == nil {
			t.Errorf("%q is %d", bad, n)
		}
	}
	for n, want := range map[uint64]string{0: "0 bytes", 10239: "10239 bytes", 10240: "10 kB", 3 << 29: "1536 MB", 50 << 30: "50 GB"} {
		if got := PrettySize(n); got != want {
			t.Errorf("%d is printed for people as %s, want %s", n, got, want)
		}
	}
	for n, want := range map[uint64]string{0: "0", 100: "100 bytes", 64 << 10: "64kB", 3 << 29: "1536MB", 1 << 30: "1GB", 4 << 50: "4096TB"} {
		if got := FormatSize(n); got != want {
			t.Errorf("%d is printed as %s, want %s", n, got, want)
		}
	}
}

// Whatever is accepted is not negative, survives printing, and does not depend on surrounding blanks.
func FuzzParseSize(f *testing.F) {
	for _, seed := range []string{"0", "8192", "0x1B", "1_000", "1.5GB", "50Gi", "7 bytes", "8191.999PB", "-1", "1,5G"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		n, err := ParseSize(text)
		if err != nil {
			return
		}
		if n < 0 || strings.Contains(text, ",") {
			t.Fatalf("%q is %d", text, n)
		}
		for _, same := range []string{FormatSize(uint64(n)), " " + text + "\n"} {
			if got, err := ParseSize(same); got != n || err != nil {
				t.Fatalf("%q is %d, but %q is %d, %v", text, n, same, got, err)
			}
		}
	})
}
