package pg

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

var sizeRE = regexp.MustCompile(`^(\d*\.?\d+)[\s\x{a0}]*(?:([kmgtp])i?b?|b|bytes?)?$`)

// ParseSize reads a size: bytes, or a number with a unit such as GB, GiB, Gi or G, in any case. Units are powers of
// 1024, as in PostgreSQL's settings.
func ParseSize(text string) (int64, error) {
	lower := strings.ToLower(strings.TrimSpace(text))
	m := sizeRE.FindStringSubmatch(lower)
	switch {
	case m == nil: // 0x1000 or 1_000_000
		n, err := strconv.ParseInt(lower, 0, 64)
		if err == nil && n >= 0 && (lower[0] != '0' || strings.ContainsAny(lower, "xob")) {
			return n, nil
		}
	case m[2] == "":
		if n, err := strconv.ParseInt(m[1], 10, 64); err == nil {
			return n, nil
		}
	default:
		n, _ := new(big.Rat).SetString(m[1])
		if n == nil {
			break
		}
		bytes := new(big.Int).Lsh(n.Num(), uint(10*strings.Index("bkmgtp", m[2])))
		// Less than a byte must not become 0, which often means "no limit".
		if bytes.Quo(bytes, n.Denom()); bytes.IsInt64() && bytes.Sign() == n.Sign() {
			return bytes.Int64(), nil
		}
	}
	return 0, fmt.Errorf("invalid size %q: use a number of bytes, or a unit such as 50GB or 512MiB", text)
}

// PrettySize formats a size for display, rounded as pg_size_pretty does: at most five digits.
func PrettySize[T ~int | ~int64 | ~uint64](n T) string {
	v, units := float64(n), []string{"bytes", "kB", "MB", "GB", "TB", "PB"}
	i := 0
	for ; v >= 10240 && i < len(units)-1; i++ {
		v /= 1024
	}
	return fmt.Sprintf("%.0f %s", v, units[i])
}

// FormatSize prints a size in its largest whole unit, so that ParseSize reads the same.
func FormatSize(n uint64) string {
	if n == 0 {
		return "0"
	}
	units := []string{" bytes", "kB", "MB", "GB", "TB"}
	i := 0
	for ; n%1024 == 0 && i < len(units)-1; i++ {
		n /= 1024
	}
	return strconv.FormatUint(n, 10) + units[i]
}
