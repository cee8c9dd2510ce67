package changelist

import (
	"slices"
	"testing"
	"time"

	"everpage/pageapi"
	"everpage/wal/pg"
)

func TestRunIsSeparatedFromNormalTraffic(t *testing.T) {
	const ms, s, h = time.Millisecond, time.Second, time.Hour
	every := func(gap, from, to time.Duration) (times []time.Duration) {
		for ; from < to; from += gap {
			times = append(times, from)
		}
		return times
	}
	for name, c := range map[string]struct {
		length      time.Duration
		normal, job []time.Duration
	}{
		"steady":          {24 * h, every(s, 0, 24*h), nil},
		"office hours":    {24 * h, every(s, 9*h, 17*h), nil},
		"busy table":      {24 * h, every(s, 0, 24*h), every(10*ms, 12*h, 12*h+50*s)},
		"quiet table":     {24 * h, every(200*s, 0, 24*h), every(ms, h+40*s, h+45*s)},
		"slow job":        {24 * h, nil, every(2*s, h, 3*h)},
		"young history":   {10 * s, every(100*ms, 0, 10*s), every(ms/5, 4*s, 5*s)},
		"job that slows":  {20 * s, nil, append(every(ms, 0, 3*s), every(4*ms, 3*s, 7*s)...)},
		"slow start":      {40 * s, nil, append(every(100*ms, 2*s, 4*s), every(7*ms, 4*s, 38*s)...)},
		"one fast second": {20 * s, nil, append(every(4*ms, s, 20*s), every(ms/2, 9*s, 10*s)...)},
		"job that stalls": {3 * s, nil, append(every(ms, 0, 3*ms), every(ms/5, 400*ms, 1400*ms)...)},
	} {
		times := slices.Sorted(slices.Values(slices.Concat(c.normal, c.job)))
		stamp := func(d time.Duration) pg.Timestamp { return pg.Timestamp(d.Microseconds()) }
		rates := func(from, to pg.Timestamp) (out series) {
			width := (to-from)/intervals + 1
			for _, d := range times {
				b := pageapi.WriteBucket{Transactions: 1, First: stamp(d), Last: stamp(d)}
				if last := len(out) - 1; b.First < from || b.First > to {
					continue
				} else if last >= 0 && out[last].First/width == b.First/width {
					out[last] = series{out[last], b}.total()
				} else {
					out = append(out, b)
				}
			}
			return out
		}
		coarse := rates(0, stamp(c.length))
		episodes := coarse.episodes(c.length/intervals, c.length, c.normal == nil)
		if len(episodes) != min(len(c.job), 1) {
			t.Errorf("%s: the episodes are %v", name, episodes)
		} else if c.job != nil {
			around := coarse.during(episodes[0], c.length/intervals).total()
			elsewhere := (c.length - between(around.First, around.Last)) / time.Duration(max(int64(len(times))-around.Transactions, 1))
			run, normal := rates(around.First, around.Last).trim(elsewhere)
			if others := run.Transactions - int64(len(c.job)); run.First > stamp(c.job[0]) || run.Last < stamp(slices.Max(c.job)) || others > 60 || max(normal-others, others-normal) > 3 {
				t.Errorf("%s: the run is %+v, with %d normal transactions", name, run, normal)
			}
		}
	}
}
