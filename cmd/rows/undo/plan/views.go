package plan

import (
	"cmp"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
)

// This file finds the materialized views that have to be refreshed although the transactions did not refresh them.

// refreshSuccessors adds to Plan.ViewsToRefresh the materialized views that have the names of dropped ones. A load or a new
// database has created them again, from the rows that the undo replaces. Their batches have only an OID.
func (p *planner) refreshSuccessors() {
	replacesLoadedRows := p.Options.EmptyNewTables || p.Outline.dropsDatabase()
	if !replacesLoadedRows {
		return
	}
	var views []*objects.Object
	for _, v := range p.Restoration.CurrentObjects {
		if v.Kind == "materialized view" && slices.ContainsFunc(p.Outline.Objects.Destroyed, func(d *objects.Object) bool { return d.Label == v.Label }) {
			views = append(views, v)
		}
	}
	// This order is for a stable report. Package apply orders the refreshes by their dependencies.
	slices.SortFunc(views, func(a, b *objects.Object) int { return cmp.Compare(a.OID, b.OID) })
	for _, v := range views {
		if !p.selects(v.OID) {
			p.LeftOut = append(p.LeftOut, report.LeftOut{Object: "the rows of " + v.Label, Reason: report.NotSelected})
			continue
		}
		p.ViewsToRefresh = append(p.ViewsToRefresh, &Batch{Table: &rowchange.Table{OID: v.OID}})
		p.note("%s is refreshed after the rows are written", v.Label)
	}
}
