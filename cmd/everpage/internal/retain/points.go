package retain

import (
	"cmp"
	"fmt"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Point is a kept point, as commands print it.
type Point struct {
	Name         string `json:"name"`
	Kind         string `json:"kind"`
	Branch       uint32 `json:"branch"`
	LSN          pg.LSN `json:"lsn"`
	LastCommit   Time   `json:"last_commit,omitempty"`
	BelowHorizon bool   `json:"below_horizon"`
}

// PointOf converts a point of a response.
func PointOf(p *pb.KeptPoint) Point {
	return Point{p.Name, p.Kind, p.Branch, pg.LSN(p.Lsn), Time(p.TimeUs), p.BelowHorizon}
}

func (p Point) lastCommit() string {
	if p.LastCommit == 0 {
		return ""
	}
	return p.LastCommit.String()
}

func (p Point) String() string {
	return fmt.Sprintf("%s (%s of lineage %d, last commit: %s)", p.Name, p.LSN, p.Branch, cmp.Or(p.lastCommit(), "none"))
}

// PointRows is a table of points, with its heading.
func PointRows(points []Point) [][]string {
	rows := [][]string{{"NAME", "LINEAGE", "LSN", "LAST COMMIT", "BELOW HORIZON"}}
	for _, p := range points {
		below := "no"
		if p.BelowHorizon {
			below = "yes"
		}
		rows = append(rows, []string{p.Name, fmt.Sprint(p.Branch), p.LSN.String(), p.lastCommit(), below})
	}
	return rows
}
