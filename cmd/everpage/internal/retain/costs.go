package retain

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

const (
	daySeconds = 24 * 60 * 60
	monthDays  = 30
)

// Costs is what the parts of the policy take in the object store, and an estimate for a month later.
type Costs struct {
	NodeBytes uint64 `json:"node_bytes"`
	Parts     []Part `json:"parts"` // none without an object store; the last is the total
	// WALPerDay is the rate on which the estimate is based, measured over RateSeconds.
	WALPerDay   uint64 `json:"wal_bytes_per_day"`
	RateSeconds uint64 `json:"rate_seconds"`
	Error       string `json:"error,omitempty"` // why there are no parts, although there is an object store
}

// Part is one line of Costs.
type Part struct {
	Name     string `json:"name"`
	Bytes    uint64 `json:"bytes"`
	InAMonth uint64 `json:"bytes_in_30_days"`
}

// costsOf projects a response's costs: the load goes on as it did recently, and the database keeps its size.
func costsOf(r *pb.RetentionResponse, now time.Time) *Costs {
	in := r.Costs
	if in == nil {
		return nil
	}
	c := &Costs{NodeBytes: in.NodeBytes, Parts: []Part{}, RateSeconds: uint64(math.Ceil(in.RecentSeconds)), Error: in.Error}
	if !in.ObjectStore || in.Error != "" {
		return c
	}
	var rate float64 // bytes of WAL a day
	if in.RecentSeconds > 0 {
		rate = float64(in.RecentWalBytes) / in.RecentSeconds * daySeconds
	}
	c.WALPerDay = uint64(rate)

	window := math.Inf(1) // in days
	if r.Seconds != 0 {
		window = float64(r.Seconds) / daySeconds
	} else if r.WalBytes != 0 {
		window = float64(r.WalBytes) / rate
	}
	// grown is the size in a month of a part that gains so much a day, and holds so many days.
	grown := func(now uint64, perDay, days float64) uint64 {
		if perDay == 0 { // the periods count from the newest commit or segment, so nothing expires either
			return now
		}
		return uint64(min(float64(now)+perDay*monthDays, perDay*days))
	}
	wal := in.WalBytes
	if seconds := r.Keep.GetWalSeconds(); seconds != 0 {
		wal = grown(wal, rate*in.WalRatio, float64(seconds)/daySeconds)
	}
	historyPerDay := rate * cmp.Or(in.HistoryRatio, in.WalRatio) // until the first upload of history
	points := projectPoints(r, now, window, historyPerDay)
	total := Part{Name: "total"}
	for i, p := range []Part{
		{"pages", in.PagesBytes, in.PagesBytes},
		{"history", in.HistoryBytes, grown(in.HistoryBytes, historyPerDay, window)},
		{"WAL", in.WalBytes, wal},
		points[command.Daily], points[command.Monthly], points[command.Named],
		{"image layers", in.ImageBytes, in.ImageBytes},
		{"leases", in.PinBytes, in.PinBytes},
		{"branches", in.BranchBytes, in.BranchBytes},
		{"older histories", in.OtherBytes, in.OtherBytes},
	} {
		if always := i < 3; always || p.Bytes+p.InAMonth > 0 {
			c.Parts = append(c.Parts, p)
		}
		total.Bytes, total.InAMonth = total.Bytes+p.Bytes, total.InAMonth+p.InAMonth
	}
	c.Parts = append(c.Parts, total)
	return c
}

// agedPoint is a kept point in a projection.
type agedPoint struct {
	kind  command.PointKind
	age   float64 // in days, now; negative if it is yet to come
	bytes uint64
	share float64 // of the point, that bytes measures
}

// projectPoints returns the costs of each kind of point. A point below the horizon costs the pages that changed before
// the next newer point, which is taken to grow with the time between them, up to the size of all pages. The rate comes
// from the measured points of its kind, or else from the daily ones, or else it is that of the history.
func projectPoints(r *pb.RetentionResponse, now time.Time, window, historyPerDay float64) map[command.PointKind]Part {
	parts := map[command.PointKind]Part{}
	add := func(kind command.PointKind, bytes, later uint64) {
		parts[kind] = Part{string(kind) + " points", parts[kind].Bytes + bytes, parts[kind].InAMonth + later}
	}
	var points []agedPoint
	for _, p := range r.Points {
		age := now.Sub(pg.Timestamp(p.TimeUs).Time()).Seconds()
		if p.TimeUs == 0 { // it is before the first commit
			age = r.Costs.RecentSeconds
		}
		points = append(points, agedPoint{command.PointKind(p.Kind), age / daySeconds, p.Bytes, p.MeasuredShare})
	}
	bytes, days := map[command.PointKind]float64{}, map[command.PointKind]float64{}
	eachGap(points, window, func(p agedPoint, gap float64) {
		bytes[p.kind], days[p.kind] = bytes[p.kind]+float64(p.bytes), days[p.kind]+gap*p.share
	})
	for _, p := range points {
		add(p.kind, p.bytes, 0)
	}
	if historyPerDay == 0 { // without commits no points come or go
		for kind, p := range parts {
			add(kind, 0, p.Bytes)
		}
		return parts
	}
	perDay := func(kind command.PointKind) float64 {
		for _, like := range []command.PointKind{kind, command.Daily} {
			if days[like] > 0 {
				return bytes[like] / days[like]
			}
		}
		return historyPerDay
	}

	for day := range monthDays {
		points = append(points, agedPoint{kind: command.Daily, age: -float64(day)})
	}
	points = append(points, agedPoint{kind: command.Monthly, age: -float64(max(0, monthDays-now.Day()))})
	slices.SortStableFunc(points, func(a, b agedPoint) int { return cmp.Compare(a.age, b.age) })
	room := map[command.PointKind]int{command.Daily: int(r.Keep.GetDaily()), command.Monthly: int(r.Keep.GetMonthly()), command.Named: len(points)}
	points = slices.DeleteFunc(points, func(p agedPoint) bool {
		room[p.kind]--
		return room[p.kind] < 0
	})
	eachGap(points, window-monthDays, func(p agedPoint, gap float64) {
		add(p.kind, 0, max(p.bytes, uint64(min(perDay(p.kind)*gap, float64(r.Costs.PagesBytes)))))
	})
	return parts
}

// eachGap calls fn for the points that are older than a horizon, with the days up to the next newer one or the horizon.
// Of several points of the same age, the one that is kept longest gets the gap, as on the nodes.
func eachGap(points []agedPoint, horizon float64, fn func(p agedPoint, gap float64)) {
	order := []command.PointKind{command.Named, command.Monthly, command.Daily}
	for _, p := range slices.SortedFunc(slices.Values(points), func(a, b agedPoint) int {
		return cmp.Or(cmp.Compare(a.age, b.age), slices.Index(order, a.kind)-slices.Index(order, b.kind))
	}) {
		if p.age > horizon {
			fn(p, p.age-horizon)
			horizon = p.age
		}
	}
}

// Rows is a table of the parts, with its heading. It is empty if there are none.
func (c *Costs) Rows() [][]string {
	if len(c.Parts) == 0 {
		return nil
	}
	rows := [][]string{{"IN THE OBJECT STORE", "NOW", "IN 30 DAYS"}}
	for _, p := range c.Parts {
		rows = append(rows, []string{p.Name, values.Size(p.Bytes), values.Size(p.InAMonth)})
	}
	return rows
}

// Note says what the table is based on, or why there is none.
func (c *Costs) Note() string {
	node := "the page store of this node takes " + values.Size(c.NodeBytes)
	switch {
	case c.Error != "":
		return fmt.Sprintf("could not measure the object store: %s\n%s", c.Error, node)
	case len(c.Parts) == 0:
		return node + "; the costs of its parts are measured only in an object store"
	case c.RateSeconds == 0:
		return "the estimate assumes no load, because the history has no commit\n" + node
	}
	return fmt.Sprintf("the estimate assumes %s of WAL a day, as in the last %s\n%s", values.Size(c.WALPerDay), secondsInWords(c.RateSeconds), node)
}
