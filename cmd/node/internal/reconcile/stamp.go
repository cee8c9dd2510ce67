package reconcile

import (
	"context"
	"crypto/rand"

	"everpage/backup"
	"everpage/cluster/command"
)

// Stamp implements backup.Stamper.
func (r *Reconciler) Stamp(ctx context.Context) ([]backup.Stamp, error) {
	if err := r.Admit(ctx); err != nil {
		return nil, err
	}
	s := r.opt.Cluster.State()

	// The state remembers only so many writers. Recording the store's newest root again keeps it among them, even if
	// one leader after another fails to write its own.
	var record command.RecordRoots
	if found := r.last.Load().root; found.Writer != "" {
		record.Stamps = append(record.Stamps, found)
	}
	own := command.RootStamp{Cluster: s.ID, Writer: r.writer, Serial: r.serial.Add(1)}
	record.Stamps = append(record.Stamps, own)
	if _, err := r.opt.Cluster.Propose(ctx, &record); err != nil {
		return nil, err
	}

	var stamps []backup.Stamp
	for _, stamp := range s.Roots {
		if stamp.Writer != own.Writer {
			stamps = append(stamps, backup.Stamp(stamp))
		}
	}
	return append(stamps, backup.Stamp(own)), nil
}

// Adopt records that a source was recovered from a root, and so descends from it and from its ancestors.
func Adopt(ctx context.Context, c Cluster, root *backup.Root) error {
	var record command.RecordRoots
	for _, stamp := range root.Stamps {
		record.Stamps = append(record.Stamps, command.RootStamp(stamp))
	}
	// This one supersedes a root without stamps, of which the recovery may have left out damaged parts.
	record.Stamps = append(record.Stamps, command.RootStamp{Cluster: c.State().ID, Writer: rand.Text()})
	_, err := c.Propose(ctx, &record)
	return err
}
