//go:build long

package rowlife

import (
	"flag"
	"testing"
)

var histories = flag.Int("fold-histories", 100_000, "number of histories")

func TestFoldOfManyHistories(t *testing.T) { checkHistories(t, *histories) }
