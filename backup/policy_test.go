package backup

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"everpage/wal/pg"
)

// Over two months of uploads a shard has few layers, takes little more than its window needs, and is not written over and
// over. In the model a byte of WAL makes a byte of versions, and the pages themselves keep their size.
func TestLayersStayFew(t *testing.T) {
	const (
		upload = 1000 // bytes, on average
		day    = 48 * upload
	)
	r := rand.New(rand.NewPCG(1, 2))
	for _, c := range []struct {
		name           string
		base, window   int64 // window 0: everything is kept
		maxBytes       int64
		layers         int     // at most
		writes, excess float64 // at most: bytes uploaded for each new one, and bytes kept for each that is needed
	}{
		{"all history", day, 0, 0, maxLayers, 4.5, 1},
		{"an hour", day, 2 * upload, 0, maxLayers, 3.5, 2.1},
		{"a week", day, 7 * day, 0, maxLayers, 4, 2},
		{"a month", day, 30 * day, 0, maxLayers, 4.5, 1.6},
		{"a week and a base full of pins", 40 * day, 7 * day, 0, maxLayers, 12, 1.3},
		{"little disk for merges", day, 30 * day, day, maxLayers + 30*minMerged, 2.6, 1.2},
	} {
		p := policy{maxLayers: maxLayers, maxBytes: c.maxBytes}
		now := time.Unix(0, 0)
		m := &Manifest{Layers: []Layer{{Length: c.base}}, Base: BaseStats{Written: now}}
		var uploaded int64
		for range 60 * 48 {
			fresh := int64(1 + r.IntN(2*upload))
			m.Layers = append(m.Layers, Layer{Delta: true, Lo: m.Hi, Hi: m.Hi + pg.LSN(fresh), Length: fresh})
			m.Hi, uploaded, now = m.Hi+pg.LSN(fresh), uploaded+fresh, now.Add(30*time.Minute)
			keep := retained{blocks: -1}
			if c.window != 0 {
				keep.horizon = pg.LSN(max(int64(m.Hi)-c.window, 0))
			}
			for {
				s, ok := p.rebase(m, keep, now)
				if !ok {
					s, ok = p.compact(m, func(Layer) bool { return false })
				}
				if !ok {
					break
				}
				l := Layer{Delta: true, Lo: m.Layers[s.from].Lo, Hi: m.Layers[s.to-1].Hi, Length: bytesOf(m.Layers[s.from:s.to])}
				if s.from == 0 {
					l.Delta, l.Lo = false, min(keep.horizon, l.Hi)
					m.Base = BaseStats{Written: now, From: l.Lo, History: int64(l.Hi - l.Lo)}
					l.Length = c.base + m.Base.History
				} else if c.maxBytes != 0 && l.Length > c.maxBytes {
					t.Fatalf("%s: a merged delta takes %d bytes", c.name, l.Length)
				}
				m.Layers = slices.Replace(m.Layers, s.from, s.to, l)
				uploaded += l.Length
			}
			if need := c.base + int64(m.Hi-keep.horizon); len(m.Layers) > c.layers || float64(m.Bytes()) > c.excess*float64(need) {
				t.Fatalf("%s: %d layers take %d bytes, %d are needed", c.name, len(m.Layers), m.Bytes(), need)
			}
		}
		writes := float64(uploaded) / float64(m.Hi)
		t.Logf("%s: each byte was written %.1f times; %d layers", c.name, writes, len(m.Layers))
		if writes > c.writes {
			t.Errorf("%s: each byte was written %.1f times", c.name, writes)
		}
	}
}

func TestWhenABaseIsReplaced(t *testing.T) {
	now := time.Now()
	m := &Manifest{
		Layers: []Layer{{Lo: 100, Hi: 100, Length: 1000}, {Delta: true, Lo: 100, Hi: 200, Length: 100}, {Delta: true, Lo: 200, Hi: 300, Length: 10}},
		Base:   BaseStats{Written: now, From: 100, Pages: 400, Blocks: 50, Pins: []PinSize{{10, 550}, {20, 50}}},
	}
	both := []pg.LSN{10, 20}
	for _, c := range []struct {
		name string
		keep retained
		days time.Duration
		want int // layers that are replaced
	}{
		{"nothing has expired", retained{horizon: 100, pins: both, blocks: 50}, 1000, 0},
		{"little has expired", retained{horizon: 200, pins: both, blocks: 50}, 1, 0},
		{"little has expired, and the base is old", retained{horizon: 200, pins: both, blocks: 50}, 11, 2},
		{"a small pin has ended", retained{horizon: 200, pins: both[:1], blocks: 50}, 0, 0},
		{"a large pin has ended", retained{horizon: 200, pins: both[1:], blocks: 50}, 0, 2},
		{"another node wrote the base at a later horizon", retained{horizon: 5, pins: nil, blocks: 50}, 1000, 0},
		{"the relations were dropped", retained{horizon: 290, pins: both[:1], blocks: 0}, 0, 3},
		{"their size is unknown", retained{horizon: 290, pins: both[:1], blocks: -1}, 0, 0},
	} {
		if s, _ := (policy{}).rebase(m, c.keep, now.Add(c.days*rebasePatience)); s != (span{0, c.want}) {
			t.Errorf("%s: got %v, want the first %d layers", c.name, s, c.want)
		}
	}
}
