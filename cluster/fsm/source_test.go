package fsm

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

const billingID = "b1"

func inSource(t *testing.T, id string, c command.Command) command.Command {
	t.Helper()
	wrapped, err := command.In(id, c)
	if err != nil {
		t.Fatal(err)
	}
	return wrapped
}

// addBilling creates a copy of the default source's system on node b.
func addBilling() *command.AddSource {
	return &command.AddSource{Name: "billing", ID: billingID, Hosts: []string{"b"},
		Attach: &command.Attach{Conninfo: "d", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: "b"}}
}

// twoSources follows the default source on branch 1 and billing on branch 2.
func twoSources(t *testing.T) *line {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	l.upgrade(Format)
	l.must(addBilling())
	l.must(inSource(t, billingID, &command.SetBranch{Timeline: 1, Start: 100, Importer: "b", Imported: true, Main: true}))
	return l
}

// A field that is added to State belongs either to the cluster or to each source, and a view must carry it.
func TestViewHasEveryField(t *testing.T) {
	shared := []string{"Index", "ID", "Name", "Format", "Shards", "SegmentBlocks", "Replicas", "NextBranch", "NextLease", "Security", "Former", "StoreMark", "Copies"}
	special := []string{"Nodes", "Membership", "Sources", "Source", "Store", "Slots", "whole"}
	var whole State
	var src Source
	for f := range reflect.TypeFor[State]().Fields() {
		switch _, own := reflect.TypeFor[Source]().FieldByName(f.Name); {
		case slices.Contains(special, f.Name):
		case slices.Contains(shared, f.Name):
			setNonzero(reflect.ValueOf(&whole).Elem().FieldByName(f.Name))
		case own:
			setNonzero(reflect.ValueOf(&src).Elem().FieldByName(f.Name))
		default:
			t.Errorf("State.%s is neither shared nor in Source", f.Name)
		}
	}
	setNonzero(reflect.ValueOf(&src.SourceInfo).Elem())
	view := src.view(&whole)
	for f, v := range reflect.ValueOf(*view).Fields() {
		if v.IsZero() && !slices.Contains(special, f.Name) {
			t.Errorf("a view lacks %s", f.Name)
		}
	}
	if got := sourceOf(view); !reflect.DeepEqual(got, &src) {
		t.Errorf("a source comes back from its view as %+v, want %+v", got, src)
	}
}

func setNonzero(v reflect.Value) {
	switch {
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
	default:
		setNonzero(v.Field(0))
	}
}

func TestAddSource(t *testing.T) {
	l := followed(t)
	l.refused(addBilling(), "until all nodes run a release")
	l.upgrade(Format)
	for name, want := range map[string]string{"default": "already exists", "Billing": "invalid source name", "a/b": "invalid source name", "": "invalid source name"} {
		c := addBilling()
		c.Name = name
		l.refused(c, want)
	}
	broken := addBilling()
	broken.Attach.Importer = "a" // not a host
	l.refused(broken, "cannot take the base backup")
	if len(l.s.Sources) != 0 || l.s.Format != 1 {
		t.Fatalf("refused commands left sources %v and format %d", l.s.Sources, l.s.Format)
	}
	l.must(addBilling())
	l.must(addBilling())
	other := addBilling()
	other.ID = "b2"
	l.refused(other, `source "billing" already exists`)
	if v := l.s.View(billingID); len(l.s.Sources) != 1 || l.s.Format != SourcesFormat || v.Phase() != Importing || len(v.Nodes) != 1 {
		t.Errorf("format %d, view %+v", l.s.Format, v)
	}
}

// Only the next branch and lease numbers show that another source has changed.
func TestSourcesAreIndependent(t *testing.T) {
	l := twoSources(t)
	before := *l.s
	for _, c := range []command.Command{
		&command.SetRetention{Retention: time.Hour},
		&command.Lease{Branch: 2, LSN: 400, Seconds: 5},
		&command.ForkBranch{Parent: 2, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tx\n")},
		&command.BeginHistory{Attach: *addBilling().Attach, Reason: "why", Epoch: l.s.View(billingID).Follow.Epoch + 1},
		&command.SetBranch{Timeline: 1, Start: 900, Importer: "b"},
		&command.Detach{Slots: []string{"slot"}},
		&command.DropHistory{Branch: 2},
	} {
		l.must(inSource(t, billingID, c))
	}
	after := *l.s
	if after.NextBranch != 5 || after.NextLease != 2 {
		t.Errorf("next lineage %d, next lease %d", after.NextBranch, after.NextLease)
	}
	after.Index, after.NextBranch, after.NextLease, after.Sources = before.Index, before.NextBranch, before.NextLease, before.Sources
	if !reflect.DeepEqual(before, after) {
		t.Errorf("the default source changed from %+v to %+v", before, after)
	}
	if v := before.View(billingID); v.Main != 2 || v.Retention != 0 || v.Phase() != Following {
		t.Errorf("a published state changed: %+v", v)
	}
	l.refused(&command.DropHistory{Branch: 2}, "lineage 2 does not exist")
	l.refused(inSource(t, billingID, &command.Lease{Branch: 1, LSN: 400, Seconds: 5}), "lineage 1 does not exist")
	l.refused(inSource(t, billingID, &command.SetBranch{Number: 1, Timeline: 1, Imported: true}), "invalid lineage number")
	l.refused(inSource(t, "ff", &command.Detach{}), "no longer exists")
}

func TestRemovedSourceExpires(t *testing.T) {
	for _, id := range []string{"", billingID} {
		l := twoSources(t)
		do := func(c command.Command) { t.Helper(); l.must(inSource(t, id, c)) }
		age := func(hours int, want Phase) {
			t.Helper()
			for range hours {
				do(&command.AgeDropped{})
			}
			if got := l.s.View(id).Phase(); got != want {
				t.Fatalf("source %q is %s, want %s", id, got, want)
			}
		}
		l.refused(inSource(t, id, &command.RemoveSource{}), "still attached")
		do(&command.Detach{})
		do(&command.RemoveSource{})
		l.refused(inSource(t, id, addBilling().Attach), "was removed")
		age(command.DroppedHours, Removed)
		do(&command.RemoveSource{Undo: true})
		age(2, Detached)
		if len(l.s.View(id).Branches) != 1 {
			t.Fatalf("source %q lost its history", id)
		}
		do(&command.RemoveSource{})
		if id == "" {
			age(command.DroppedHours+1, Detached)
		} else {
			l.refused(&command.ForgetSource{ID: id}, "can still be undone")
			age(command.DroppedHours+1, Purging)
			l.refused(inSource(t, id, &command.RemoveSource{Undo: true}), "no longer exists")
			l.must(&command.ForgetSource{ID: id})
		}
		if views := l.s.Views(); len(views) != 1 || views[0].Source.ID == id || views[0].Phase() != Following {
			t.Errorf("after source %q has expired: %+v", id, views)
		}
	}
}

func TestSnapshotHasAllSources(t *testing.T) {
	l := twoSources(t)
	chunk := placement.Chunk{RelFork: pg.RelFork{RelFileLocator: pg.RelFileLocator{Spc: 1, DB: 2, Rel: 3}}}
	var batch catalog.Batch
	batch.Add(catalog.Entry{Key: catalog.Key{Branch: 2, Chunk: chunk}, Born: catalog.Birth(200), Last: catalog.BornAt(200)})
	l.must(inSource(t, billingID, &command.ReportChunks{Reports: batch.Encode(1 << 20)[0]}))
	written, err := l.s.Encode()
	if err != nil {
		t.Fatal(err)
	}
	s, err := Decode(written)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := s.Encode(); err != nil || !bytes.Equal(again, written) {
		t.Errorf("the state is written as %q (%v), want %q", again, err, written)
	}
	if _, ok := s.View(billingID).Chunk(2, chunk); !ok {
		t.Error("the source's inventory is lost")
	}
}

func TestSourceIsWokenOnlyByItsOwnChanges(t *testing.T) {
	f := New(twoSources(t).s)
	wakes := func(c command.Command) bool {
		t.Helper()
		_, changed := f.WatchSource(billingID)
		b, err := command.Encode(c)
		if err != nil {
			t.Fatal(err)
		}
		if o := f.Apply(&raft.Log{Index: f.State().Index + 1, Data: b}).(Outcome); o.Err != nil || o.Refused != "" {
			t.Fatalf("%T: %+v", c, o)
		}
		select {
		case <-changed:
			return true
		default:
			return false
		}
	}
	retention := &command.SetRetention{Retention: time.Hour}
	if wakes(retention) || !wakes(inSource(t, billingID, retention)) || !wakes(&command.SetReplicas{Replicas: 1}) {
		t.Error("a source must be woken by its own changes and the cluster's, and by no others")
	}
}

// A wrapped command of a newer release must stop the state machine like any other, not be skipped.
func TestUnknownCommandInSource(t *testing.T) {
	for body, kind := range map[string]command.Kind{`{}`: 9999, `{"Future":1}`: inSource(t, billingID, &command.Detach{}).(*command.InSource).Kind} {
		b, err := command.Encode(&command.InSource{ID: billingID, Kind: kind, Body: []byte(body)})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := command.Decode(b); !errors.As(err, new(*command.UnknownError)) {
			t.Errorf("kind %d with %s: %v", kind, body, err)
		}
	}
}
