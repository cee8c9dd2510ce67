package episode

import (
	"testing"
	"time"

	"everpage/deploy/test/randtest"
)

// phase is deletes at equal gaps.
type phase struct{ gap, from, to time.Duration }

func TestRunIsSeparatedFromNormalTraffic(t *testing.T) {
	const s, h = second, hour
	for name, c := range map[string]struct {
		length time.Duration
		normal phase
		job    []phase
	}{
		"steady":          {24 * h, phase{s, 0, 24 * h}, nil},
		"office hours":    {24 * h, phase{s, 9 * h, 17 * h}, nil},
		"busy table":      {24 * h, phase{s, 0, 24 * h}, []phase{{10 * ms, 12 * h, 12*h + 50*s}}},
		"quiet table":     {24 * h, phase{200 * s, 0, 24 * h}, []phase{{ms, h + 40*s, h + 45*s}}},
		"slow job":        {24 * h, phase{}, []phase{{2 * s, h, 3 * h}}},
		"young history":   {10 * s, phase{100 * ms, 0, 10 * s}, []phase{{ms / 5, 4 * s, 5 * s}}},
		"job that slows":  {20 * s, phase{}, []phase{{ms, 0, 3 * s}, {4 * ms, 3 * s, 7 * s}}},
		"slow start":      {40 * s, phase{}, []phase{{100 * ms, 2 * s, 4 * s}, {7 * ms, 4 * s, 38 * s}}},
		"one fast second": {20 * s, phase{}, []phase{{4 * ms, s, 20 * s}, {ms / 2, 9 * s, 10 * s}}},
		"long stall":      {4 * s, phase{}, []phase{{ms, 0, 3 * ms}, {2 * ms, 3 * s, 3300 * ms}}},
		"job that stalls": {3 * s, phase{}, []phase{{ms, 0, 3 * ms}, {ms / 5, 400 * ms, 1400 * ms}}},
		"long pauses":     {2 * h, phase{100 * s, 0, 2 * h}, []phase{{ms, 3050 * s, 3053 * s}, {ms, 3650 * s, 3651 * s}, {ms, 3950 * s, 3951 * s}}},
	} {
		w := newWorld(0, c.length)
		w.every(c.normal.gap, c.normal.from, c.normal.to, does(Delete, "t", 1))
		w.label = accident
		for _, p := range c.job {
			w.every(p.gap, p.from, p.to, does(Delete, "t", 1))
		}
		candidates := w.search(t)
		v := w.choose(candidates)
		if v.missed > 0 || v.good[""] > 60 || len(candidates) > len(v.chosen) || len(candidates) > len(c.job) {
			t.Errorf("%s: %d candidates; %s", name, len(candidates), v)
		}
		estimate := 0.0
		for _, e := range v.chosen {
			estimate += e.Normal
		}
		if wrong := int(estimate) - v.good[""]; max(wrong, -wrong) > 3 {
			t.Errorf("%s: %d others are selected, but the estimate is %.1f", name, v.good[""], estimate)
		}
	}
}

// A job has up to three phases of different rates, perhaps with pauses. All commits arrive as Poisson processes.
func TestPartOfJobIsReported(t *testing.T) {
	for seed := range uint64(randtest.Sample(t, 300)) {
		w := newWorld(seed, 0)
		oneOf := func(choices ...time.Duration) time.Duration { return choices[w.IntN(len(choices))] }
		w.to = oneOf(hour/3, 2*hour, day)
		normalGap := oneOf(1000*w.to, w.to/30, w.to/1000, w.to/20000)
		for at := normalGap; at < w.to; at += w.gap(normalGap) {
			w.commit(at, does(Delete, "t", 1))
		}
		w.label = accident
		at, fast := w.to/3, min(oneOf(ms, 10*ms), normalGap/50)
		for part, n := range []int{40 * w.IntN(4), 1000 + w.IntN(2000), 40 * w.IntN(4)} {
			gap := fast
			if part != 1 {
				gap = min(fast*oneOf(1, 4, 30, 1000), normalGap/10, w.to/1000)
			}
			at += min(oneOf(0, 0, 2*second, 30*second, w.to/20), 4*normalGap, 10*minute)
			for range n {
				at += w.gap(gap)
				w.commit(at, does(Delete, "t", 1))
			}
		}
		v := w.choose(w.search(t))
		if v.found < 990 || v.missed > 20 || (!v.exact() && !v.chosen[0].Estimated && v.chosen[0].Known) {
			t.Errorf("seed %d (%s, normal gap %s): found %d, missed %d, others %d", seed, w.to, normalGap, v.found, v.missed, v.good[""])
		}
	}
}

func TestPartOfJobIsReported_Slow(t *testing.T) { TestPartOfJobIsReported(t) }
