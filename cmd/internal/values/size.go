package values

import (
	"github.com/spf13/pflag"

	"everpage/wal/pg"
)

// SizeVar adds a flag that is a size: bytes, 50GB or 512MiB. What *p has is its default.
func SizeVar[T int64 | uint64](f *pflag.FlagSet, p *T, name, usage string) {
	f.Var(sizeValue[T]{p}, name, usage)
}

type sizeValue[T int64 | uint64] struct{ p *T }

func (v sizeValue[T]) Set(text string) error {
	n, err := pg.ParseSize(text)
	if err == nil {
		*v.p = T(n)
	}
	return err
}

func (v sizeValue[T]) String() string {
	if v.p == nil { // pflag asks a zero value
		return "0"
	}
	return pg.FormatSize(uint64(*v.p))
}

// Type is how pflag's messages call the value.
func (v sizeValue[T]) Type() string { return "size" }

func Size[T ~int64 | ~uint64 | ~int](n T) string { return pg.PrettySize(n) }
