package changelist

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

func TestLongCodeFitsAnArgument(t *testing.T) {
	const members, maxArgument = 100_000, 128 << 10
	random := rand.New(rand.NewPCG(1, 1))
	code := Code{from: 1 << 24, to: 1 << 30, checksum: 7, Exactness: Inexact}
	for range members {
		code.runs = append(code.runs, 1+random.Uint64N(8), 1)
	}
	text := code.String()
	if len(text) >= maxArgument {
		t.Errorf("the code has %d characters", len(text))
	}
	if parsed, err := ParseCode(text); err != nil || !reflect.DeepEqual(parsed, code) {
		t.Errorf("the code is not read back: %v", err)
	}
	for _, wrong := range []string{text[:len(text)-8], text[:80] + text[88:], text + "0"} {
		if _, err := ParseCode(wrong); err == nil {
			t.Error("a damaged code is accepted")
		}
	}
}

func TestShortCodeIsUnchanged(t *testing.T) {
	const text = "05bby3sar2188a70qw201j01n5w0"
	code, err := ParseCode(text)
	if err != nil || code.String() != text || !slices.Equal(code.runs, []uint64{0, 200}) {
		t.Errorf("got %s with runs %v, %v", code, code.runs, err)
	}
}

func TestCodeVersions(t *testing.T) {
	varints := slices.Repeat([]byte{1}, 10_000)
	if code, err := ParseCode(sealCode(plainCode, 0, varints)); err != nil || len(code.runs) != len(varints)-2 {
		t.Errorf("a long plain code has %d runs, %v", len(code.runs), err)
	}
	for name, text := range map[string]string{
		"unknown version": sealCode(3, 0, varints),
		"not compressed":  sealCode(compressedCode, 0, varints),
		"too large":       sealCode(compressedCode, 0, deflate(slices.Repeat([]byte{1}, maxInflatedBytes+1))),
	} {
		if _, err := ParseCode(text); err == nil {
			t.Errorf("%s: the code is accepted", name)
		}
	}
}
