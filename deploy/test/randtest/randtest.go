// Package randtest gives random tests their seeds.
package randtest

import (
	"flag"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
)

// Seed returns the seed of a test, and logs it. By default it is fixed, and differs only between tests. EVERPAGE_TEST_SEED
// overrides it with a number, or with "new" for a random one.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	return SeedOr(tb, uint64(crc32.ChecksumIEEE([]byte(tb.Name()))))
}

// SeedOr is like [Seed], with a default of the caller's choice.
func SeedOr(tb testing.TB, seed uint64) uint64 {
	tb.Helper()
	switch text := os.Getenv("EVERPAGE_TEST_SEED"); text {
	case "":
	case "new":
		seed = rand.Uint64()
	default:
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		if err != nil {
			tb.Fatalf(`EVERPAGE_TEST_SEED must be a number or "new": %v`, err)
		}
	}
	tb.Logf("EVERPAGE_TEST_SEED=%d", seed)
	return seed
}

// New gives random numbers by Seed.
func New(tb testing.TB) *rand.Rand {
	tb.Helper()
	return rand.New(rand.NewPCG(Seed(tb), 0))
}

// Rounds is how often a random test repeats itself: n times, or a quarter of that under -short.
func Rounds(n int) int {
	if testing.Short() {
		return (n + 3) / 4
	}
	return n
}

// Sample returns n in a slow test, and an eighth of that in its regular counterpart.
func Sample(tb testing.TB, n int) int {
	if isSlow(tb) {
		return n
	}
	return (n + 7) / 8
}

func isSlow(tb testing.TB) bool {
	name, _, _ := strings.Cut(tb.Name(), "/")
	return strings.HasSuffix(name, "_Slow")
}

// EachCall has fn inject a fault into one call after another, until there is none with that number.
// Except in a slow test, it takes one call of eight, which the seed selects.
func EachCall(tb testing.TB, fn func(at int) (reached bool)) {
	tb.Helper()
	at, step := 0, 1
	if !isSlow(tb) {
		step = 8
		at = New(tb).IntN(step)
	}
	for fn(at) {
		at += step
	}
}

// Rapid has the next rapid.Check go by Seed.
func Rapid(tb testing.TB) {
	tb.Helper()
	if err := flag.Set("rapid.seed", strconv.FormatUint(Seed(tb), 10)); err != nil {
		tb.Fatal(err)
	}
}
