package notable

import "everpage/wal/pg"

// openTallies is a set of tallies by xid. Most transactions end before many others begin, so a tally lives in a slot
// until another one displaces it into a map, which costs several times more.
type openTallies struct {
	slots     [64]*tally
	displaced map[pg.TransactionID]*tally
}

func (o *openTallies) slot(xid pg.TransactionID) **tally { return &o.slots[xid%uint32(len(o.slots))] }

func (o *openTallies) get(xid pg.TransactionID) *tally {
	if x := *o.slot(xid); x != nil && x.xid == xid {
		return x
	}
	if len(o.displaced) == 0 {
		return nil
	}
	return o.displaced[xid]
}

// put adds a tally whose xid is not in the set.
func (o *openTallies) put(x *tally) {
	slot := o.slot(x.xid)
	if *slot != nil {
		o.displace(slot)
	}
	*slot = x
}

func (o *openTallies) displace(slot **tally) {
	if o.displaced == nil {
		o.displaced = map[pg.TransactionID]*tally{}
	}
	o.displaced[(*slot).xid], *slot = *slot, nil
}

func (o *openTallies) delete(x *tally) {
	if slot := o.slot(x.xid); *slot == x {
		*slot = nil
	} else {
		delete(o.displaced, x.xid)
	}
}

// all returns the tallies. The map follows deletions, and is valid until the next put.
func (o *openTallies) all() map[pg.TransactionID]*tally {
	for i := range o.slots {
		if o.slots[i] != nil {
			o.displace(&o.slots[i])
		}
	}
	return o.displaced
}
