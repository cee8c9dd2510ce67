package main

import (
	"fmt"
	"io"
	"math"
	"slices"
)

// moved compares each row with the same row of an earlier report. Only a ratio gets a verdict, because absolute values
// also depend on the machine and its load.
func (r *report) moved(old *report) []string {
	var lines []string
	for _, s := range r.Parts {
		before := old.section(s.Part)
		if before == nil {
			continue
		}
		lines = append(lines, fmt.Sprintf("%s, compared with commit %s:", s.Part, before.Run.revision()))
		for _, l := range s.Rows {
			if i := slices.IndexFunc(before.Rows, func(o row) bool { return o.What == l.What }); i >= 0 {
				lines = append(lines, l.compare(before.Rows[i]))
			}
		}
	}
	return lines
}

func (l *row) compare(old row) string {
	if l.Ours.Instead != "" || old.Ours.Instead != "" {
		return fmt.Sprintf("  %s: %s, was %s", l.What, l.Ours, old.Ours)
	}
	text := fmt.Sprintf("  %s: %s %s, was %s", l.What, number(l.Ours.Median), l.Ours.Unit, number(old.Ours.Median))
	if old.Ours.Median != 0 {
		text += fmt.Sprintf(" (%+.0f %%)", 100*(l.Ours.Median/old.Ours.Median-1))
	}
	if l.ratio() == 0 || old.ratio() == 0 {
		return text
	}
	noise := max(l.noise(), old.noise())
	verdict := "unchanged"
	if change := l.ratio() / old.ratio(); math.Abs(math.Log(change)) > math.Log(noise) {
		verdict = fmt.Sprintf("CHANGED by %+.0f %%", 100*(change-1))
	}
	return fmt.Sprintf("%s; ratio %s, was %s (noise %.0f %%): %s", text, factor(l.ratio()), factor(old.ratio()), 100*(noise-1), verdict)
}

// leastNoise is what is taken for noise where few runs happen to agree.
const leastNoise = 1.05

// noise is by which factor the ratio may be off: each side by as much as its runs are off their median.
func (l *row) noise() float64 {
	spread := 1.0
	for _, m := range []measured{l.Ours, *l.Baseline} {
		if m.Min > 0 {
			spread *= max(m.Median/m.Min, m.Max/m.Median)
		}
	}
	return max(spread, leastNoise)
}

func writeLines(w io.Writer, lines []string) error {
	for _, l := range lines {
		if _, err := fmt.Fprintln(w, l); err != nil {
			return err
		}
	}
	return nil
}
