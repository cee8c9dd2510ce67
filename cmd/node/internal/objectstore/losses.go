package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"everpage/cmd/node/internal/duty"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file keeps the record of what a recovery could not bring back. While it stands, doctor reports it, and nothing is
// deleted from the object store: what lies beyond a gap would otherwise be collected as garbage.

// lossesFile is in the source's directory. The operator accepts the losses by renaming it to consentFile, or by deleting it.
const lossesFile = "recovery-losses.json"

// Loss is a part of the backup that a recovery could not use.
type Loss struct {
	Text   string `json:"text"`
	Branch uint32 `json:"lineage,omitempty"` // the lineage or branch that ends early because of it, if any
	Until  pg.LSN `json:"until,omitempty"`   // nothing is lost once Branch has WAL up to here; 0: that does not help
}

// SaveLosses replaces the record in a source's directory.
func SaveLosses(dir string, losses []Loss) error {
	return saveList(filepath.Join(dir, lossesFile), losses)
}

// saveList writes a file of JSON, or deletes it if the list is empty.
func saveList[T Loss | StrandedWAL](path string, list []T) error {
	if len(list) == 0 {
		return os.RemoveAll(path)
	}
	text, err := json.MarshalIndent(list, "", "  ")
	if err != nil {
		return err
	}
	return disk.Replace(path, append(text, '\n'))
}

// Losses returns what the recovery could not bring back.
func (o *Objects) Losses() (losses []Loss) {
	text, err := os.ReadFile(filepath.Join(o.opt.Data, lossesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(text, &losses)
	}
	if err != nil {
		return []Loss{{Text: "could not read the record of the losses: " + err.Error()}}
	}
	return losses
}

// regained reports whether the primary, or an object that was put back, has supplied what was lost.
func (o *Objects) regained(l Loss) bool {
	p, _ := o.store.Progress(l.Branch)
	return l.Until != 0 && p.Resume >= l.Until
}

// EndsEarly reports whether the backup of a lineage or branch reached further than this node could recover. o may be nil.
func (o *Objects) EndsEarly(branch uint32) bool {
	return o != nil && slices.ContainsFunc(o.Losses(), func(l Loss) bool { return l.Branch == branch && !o.regained(l) })
}

// reportLosses brings the duty board up to date, and removes a record that no longer applies.
func (o *Objects) reportLosses() {
	losses := o.Losses()
	var open []error
	for _, l := range losses {
		if !o.regained(l) {
			open = append(open, errors.New(l.Text))
		}
	}
	if len(open) > 0 {
		o.opt.Duties.Report(duty.Recover, "", duty.WithRemedy(errors.Join(open...),
			"attach the primary if it still exists. Or recover again from an intact copy of the object store. "+
				"To accept the loss and let the unusable objects go, including the WAL beyond a gap, rename "+
				filepath.Join(o.opt.Data, lossesFile)+" on the node to "+filepath.Join(o.opt.Data, consentFile)))
		return
	}
	o.opt.Duties.Forget(duty.Recover, "")
	if len(losses) > 0 && SaveLosses(o.opt.Data, nil) == nil {
		o.opt.Log.Info("the WAL that the recovery lacked has been received")
		o.RequestRepair()
	}
}

// checkNoLosses fails while this node, or another that responds, has a record of losses.
func (o *Objects) checkNoLosses(ctx context.Context) error {
	refuse := func(node string) error {
		return fmt.Errorf(`nothing is deleted from the object store until the losses of the recovery on node %s are accepted; see "everpage doctor"`, node)
	}
	if len(o.Losses()) > 0 {
		return refuse(o.opt.Node)
	}
	answers := o.Registry.peers.Progress(ctx, o.cluster)
	for _, n := range o.cluster.State().Nodes {
		for _, d := range answers[n.ID].GetHealth().GetDuties() {
			if d.Name == string(duty.Recover) {
				return refuse(n.Name)
			}
		}
	}
	return nil
}

// EndsEarlyText explains EndsEarly to the user.
const EndsEarlyText = `the recovery stopped at a gap in the backup (see "everpage doctor")`
