// Package randtest gives random tests their seeds.
package randtest

import (
	"flag"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Seed is the seed of a test: what EVERPAGE_SEED says, or a new one. It is printed, so that a failure can be had again.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	seed := rand.Uint64()
	if text := os.Getenv("EVERPAGE_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			tb.Fatalf("EVERPAGE_SEED: %v", err)
		}
	}
	tb.Logf("EVERPAGE_SEED=%d", seed)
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

// EachCall has fn inject a fault into one call after another, until there is none with that number. Under -short it takes one call of eight, others each time.
func EachCall(tb testing.TB, fn func(at int) (reached bool)) {
	tb.Helper()
	at, step := 0, 1
	if testing.Short() {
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
