package rowpair

import (
	"crypto/sha256"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
)

// This file pairs the rows of a dropped table with those of its successor. A lost and a loaded row are partners if they
// are one row.

// Pairing has the net changes of a reload.
type Pairing struct {
	// Unproven counts the lost rows whose keys went to loaded rows that may be older versions of them.
	Unproven int64

	*jointLayout
	lost, loaded *Rows
	passage      rowlife.Passage // Opaque, under which only equal rows are partners, or Copied if keys are trusted
	partners     []int           // for each loaded row, the index of the lost one, or noPartner
}

const noPartner = -1

// Pair finds the partners among lost and loaded rows. It returns nil if the rows of the two tables cannot be compared.
// trustKeys says that each key means the same row in both.
func Pair(lost, loaded *Rows, trustKeys bool) (*Pairing, error) {
	layout := joinLayouts(lost.Table, loaded.Table)
	if layout == nil {
		return nil, nil
	}
	p := &Pairing{jointLayout: layout, lost: lost, loaded: loaded, passage: rowlife.Opaque}
	if trustKeys {
		p.passage = rowlife.Copied
	}
	return p, p.match()
}

// link relates a lost and a loaded row with the same key. If the successor has none of the lost table's other columns,
// there are no values that could be equal.
func (p *Pairing) link(lost, loaded [][]byte) rowlife.Link {
	differs := func(i int) bool { return !rowout.Equal(lost[i], loaded[i]) }
	onlyKeyRemains := len(p.shared) == len(p.top.Key) && len(p.shared) < len(p.lost.Table.Columns)
	return rowlife.Decide(p.passage, !onlyKeyRemains && !slices.ContainsFunc(p.shared, differs))
}

type keyDigest [16]byte

// identify digests the key of a row, or without one, all values that both tables have.
// The row must be arranged in the joint layout. p.top is the successor in that layout.
func (p *Pairing) identify(row [][]byte) keyDigest {
	columns := p.top.Key
	if len(columns) == 0 {
		columns = p.shared
	}
	return digestColumns(row, columns)
}

func digestColumns(row [][]byte, columns []int) keyDigest {
	var text []byte
	for _, i := range columns {
		text = spoolfile.AppendRecord(text, row[i:i+1])
	}
	sum := sha256.Sum256(text)
	return keyDigest(sum[:])
}

// match sets partners. Equal rows without a key are paired one for one. A row that other transactions wrote between the
// selected ones has several steps, and gets no partner.
func (p *Pairing) match() error {
	byKey := map[keyDigest][]int{}
	err := p.lost.Each(func(n int, c rowchange.Change) error {
		if len(c.Steps) == 1 && c.Kind == rowchange.Delete {
			key := p.identify(p.arrange(c.Table, c.Old))
			byKey[key] = append(byKey[key], n)
		}
		return nil
	})
	if err != nil {
		return err
	}
	p.partners = slices.Repeat([]int{noPartner}, p.loaded.len())
	return p.loaded.Each(func(n int, c rowchange.Change) error {
		if len(c.Steps) > 1 || c.Kind != rowchange.Insert {
			return nil
		}
		loaded := p.arrange(c.Table, c.New)
		key := p.identify(loaded)
		candidates := byKey[key]
		if len(candidates) == 0 {
			return nil
		}
		lost, err := p.lost.get(candidates[0])
		if err != nil {
			return err
		}
		if !p.link(p.arrange(lost.Table, lost.Old), loaded).Continues() {
			p.Unproven++
			return nil
		}
		p.partners[n] = candidates[0]
		byKey[key] = candidates[1:]
		return nil
	})
}

// Each passes on the net changes, in the joint layout, which has the columns of both tables. Partners become one update,
// or nothing if no value differs or was lost with its column. A row without a partner keeps its own change.
func (p *Pairing) Each(emit func(rowchange.Change) error) error {
	return p.EachRow(func(c rowchange.Change) error {
		if IsEqualPair(&c) {
			return nil
		}
		return emit(c)
	})
}

// EachRow is like Each, but passes on an update for equal partners too.
func (p *Pairing) EachRow(emit func(rowchange.Change) error) error {
	paired := make([]bool, p.lost.len())
	err := p.loaded.Each(func(n int, c rowchange.Change) error {
		loaded := p.convert(c)
		if p.partners[n] == noPartner {
			return emit(loaded)
		}
		lost, err := p.lost.get(p.partners[n])
		if err != nil {
			return err
		}
		paired[p.partners[n]] = true
		update := p.asUpdate(p.convert(lost), loaded)
		// The row was absent between two commits. The caller checks whether others inserted it in that time.
		if lost.XID != loaded.XID {
			update.Absences = []rowchange.Absence{{XID: lost.XID, Last: lost.Last}}
		}
		return emit(update)
	})
	if err != nil {
		return err
	}
	return p.lost.Each(func(n int, c rowchange.Change) error {
		if paired[n] {
			return nil
		}
		return emit(p.convert(c))
	})
}

// IsEqualPair reports whether a change of EachRow is that of partners in which no value differs or was lost.
func IsEqualPair(c *rowchange.Change) bool {
	return c.Kind == rowchange.Update && len(c.Steps) == 1 && len(c.Steps[0].Changed) == 0
}

// asUpdate combines the deletion and the insertion of one row.
func (p *Pairing) asUpdate(lost, loaded rowchange.Change) rowchange.Change {
	step := loaded.Steps[0]
	step.Kind = rowchange.Update
	step.At = min(step.At, lost.Steps[0].At)
	step.Old = lost.Old
	step.From = lost.Steps[0].From
	for i, column := range loaded.Table.Columns {
		if column.Dropped || (!column.Added && !rowout.Equal(lost.Old[i], loaded.New[i])) {
			step.Changed = append(step.Changed, i)
		}
	}
	c := loaded
	c.Kind = rowchange.Update
	c.Link = p.link(lost.Old, loaded.New)
	// Moved is the table or partition that had the old values.
	c.Moved = lost.Table
	c.Old = lost.Old
	c.Steps = []rowchange.Step{step}
	return c
}
