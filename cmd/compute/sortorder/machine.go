package sortorder

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
)

// Machine tries locales on this machine, where no server runs on the copy. This program cannot call the libraries
// itself, since it is linked statically. GNU sort answers for glibc within milliseconds. ICU and other C libraries take
// a scratch cluster.
type Machine struct {
	// Installation finds the PostgreSQL for the scratch cluster.
	Installation func(context.Context) (Installation, error)
	// Cache is a directory for the answers of scratch clusters. It may be empty.
	Cache string
}

// Installation says how to run PostgreSQL's programs.
type Installation struct {
	Bin     string
	Env     []string
	Account *syscall.Credential // nil: that of this process
}

// Compare judges the locales that a server is known to use, before any of its pages can be read.
func (m Machine) Compare(ctx context.Context, source Trial) (list Findings) {
	local := m.prober()
	defer local.close()
	for _, s := range source.Samples {
		if s.Used {
			list = append(list, local.judge(ctx, Record{Source: source}, Collation{Locale: s.Locale}))
		}
	}
	return list
}

// prober tries each locale once.
type prober struct {
	machine Machine
	tried   map[Locale]attempt
	scratch *scratch // nil until it is needed
}

type attempt struct {
	sample Sample
	err    error
}

func (m Machine) prober() *prober { return &prober{machine: m, tried: map[Locale]attempt{}} }

func (p *prober) close() {
	if p.scratch != nil {
		p.scratch.remove()
	}
}

func (p *prober) judge(ctx context.Context, r Record, c Collation) Finding {
	a, done := p.tried[c.Locale]
	if !done {
		a.sample, a.err = p.sample(ctx, c.Locale)
		p.tried[c.Locale] = a
	}
	if a.err != nil {
		return untried(c, a.err)
	}
	return r.judge(c, a.sample)
}

func (p *prober) sample(ctx context.Context, l Locale) (Sample, error) {
	if l.Provider == libc {
		sample, err := sampleGlibc(ctx, l)
		if !errors.Is(err, errNotGNU) {
			return sample, err
		}
	}
	installation, err := p.machine.Installation(ctx)
	if err != nil {
		return Sample{}, err
	}
	cache := p.machine.cacheFileOf(ctx, installation, l)
	if sample, found := cache.load(); found {
		return sample, nil
	}
	if p.scratch == nil {
		if p.scratch, err = newScratch(ctx, installation); err != nil {
			return Sample{}, err
		}
	}
	sample, err := p.scratch.sample(ctx, l)
	if err != nil {
		return Sample{}, err
	}
	cache.store(sample)
	return sample, nil
}

var errNotGNU = errors.New("this machine lacks glibc or GNU sort")

// sampleGlibc runs GNU sort, which compares with strcoll as PostgreSQL does. Other implementations of sort do not.
func sampleGlibc(ctx context.Context, l Locale) (Sample, error) {
	library, err := runIn(ctx, "C", "", "getconf", "GNU_LIBC_VERSION")
	if err != nil {
		return Sample{}, errNotGNU
	}
	program, err := runIn(ctx, "C", "", "sort", "--version")
	if err != nil || !strings.Contains(program, "(GNU coreutils)") {
		return Sample{}, errNotGNU
	}
	encoding, err := runIn(ctx, l.Name, "", "locale", "charmap") // sort would silently fall back to C
	if err != nil {
		return Sample{}, errors.New("it is not installed")
	}
	input := slices.Sorted(slices.Values(words)) // PostgreSQL breaks ties by bytes
	if encoding != "UTF-8" {
		input = slices.DeleteFunc(input, func(word string) bool { return !isASCII(word) })
	}
	sorted, err := runIn(ctx, l.Name, strings.Join(input, "\n"), "sort", "--stable")
	if err != nil {
		return Sample{}, err
	}
	sample := Sample{Locale: l}
	if l.versioned() {
		sample.Version = strings.TrimPrefix(library, "glibc ")
	}
	for word := range strings.SplitSeq(sorted, "\n") {
		position := slices.Index(words, word)
		if position < 0 {
			return Sample{}, fmt.Errorf("unexpected output of sort: %q", word)
		}
		sample.Order = append(sample.Order, byte(position))
	}
	return sample, nil
}

// runIn runs a program in a locale, and returns its output without the last newline. A warning counts as a failure.
func runIn(ctx context.Context, locale, input, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "LC_ALL="+locale)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", program, err)
	}
	if stderr.Len() > 0 {
		return "", errors.New(strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSuffix(string(out), "\n"), nil
}
