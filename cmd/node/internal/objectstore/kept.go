package objectstore

import (
	"context"
	"reflect"
	"slices"
	"time"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/keptfiles"
	"everpage/wal/pg"
)

// This file keeps the configuration and the user's files of "everpage primary" in the root. They have secrets, so only an
// encrypted store gets more than their names. A recovery can use no slot, whose WAL may be newer than the root.

const keptTimeout = 10 * time.Second

// describeKept writes the root even if no node has the files; package keptstore reports that.
func (o *Objects) describeKept(s *fsm.State, r *backup.Root) {
	kept := fsm.KeptOf(s)
	if r.Sender == nil || kept.Directory == "" {
		return
	}
	r.Sender.Kept = &backup.Kept{Directory: kept.Directory, Slots: slotNames(kept), Names: kept.Missing}
	ctx, cancel := context.WithTimeout(context.Background(), keptTimeout)
	defer cancel()
	pack, err := keptfiles.Join(ctx, kept.Part(keptfiles.Configuration), o.opt.Kept.Find)
	if err != nil {
		return
	}
	if o.opt.Encrypts {
		r.Sender.Kept.Pack = pack
		return
	}
	files, _ := keptfiles.Unpack(pack) // then no successor can use them either
	for _, f := range files {
		if !f.Mode.IsDir() {
			r.Sender.Kept.Names = append(r.Sender.Kept.Names, pg.Text(f.Path))
		}
	}
}

func slotNames(kept command.Kept) (names []string) {
	for _, slot := range kept.Slots {
		names = append(names, slot.Name)
	}
	return names
}

func sameKeptFiles(a, b *fsm.State) bool {
	x, y := fsm.KeptOf(a), fsm.KeptOf(b)
	return reflect.DeepEqual(x.Part(keptfiles.Configuration), y.Part(keptfiles.Configuration)) && slices.Equal(slotNames(x), slotNames(y))
}
