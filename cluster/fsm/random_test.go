package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"everpage/cluster/catalog"
	"everpage/cluster/command"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal"
)

// entryOf makes a log entry as any client could.
func entryOf(kind uint64, body string) []byte {
	return append(binary.AppendUvarint(binary.AppendUvarint([]byte{command.Version}, kind), 1), body...)
}

// kinds are one empty command of each kind.
func kinds(t *testing.T) (list []command.Command) {
	for kind := uint64(1); ; kind++ {
		c, err := command.Decode(entryOf(kind, "{}"))
		if _, ok := errors.AsType[*command.UnknownError](err); ok {
			return list
		}
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, c)
	}
}

// fill gives a value random contents: small numbers, which often name something that is there, and the largest ones.
func fill(r *rand.Rand, v reflect.Value) {
	number := []uint64{0, 1, 2, 3, 4, uint64(r.IntN(1000)), math.MaxUint64, math.MaxUint64 - 1, 1 << 31, 1 << 63, r.Uint64()}[r.IntN(11)]
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(r.IntN(2) == 0)
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(number & (1<<v.Type().Bits() - 1))
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(int64(number) >> (64 - v.Type().Bits()))
		if number < 1000 {
			v.SetInt(int64(number))
		}
	case reflect.String:
		v.SetString([]string{"", "a", "b", "c", "id0", "id1", "active", "draining", strings.Repeat("x", 5000), "\xff\x00"}[r.IntN(10)])
	case reflect.Pointer:
		if r.IntN(2) == 0 {
			v.Set(reflect.New(v.Type().Elem()))
			fill(r, v.Elem())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			fill(r, v.Field(i))
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			var b catalog.Batch
			b.Add(catalog.Entry{Key: catalog.Key{Branch: uint32(number), Chunk: placement.Chunk{Segment: uint32(number)}}, Last: catalog.Event(number)})
			v.SetBytes([][]byte{nil, []byte("1\t0/10\tx\n"), []byte("1 0/0"), []byte("nonsense"), {1, 255, 255, 255, 255, 255, 255, 255, 255, 1}, b.Encode(1000)[0]}[r.IntN(6)])
			return
		}
		v.Set(reflect.MakeSlice(v.Type(), r.IntN(3), 3))
		for i := range v.Len() {
			fill(r, v.Index(i))
		}
	default:
		panic("a command has a " + v.Kind().String())
	}
}

// use does what nodes do with a state: none of it may panic.
func use(t *testing.T, s *State) {
	t.Helper()
	for i, b := range s.Branches {
		if b.Number == 0 || i > 0 && b.Number <= s.Branches[i-1].Number || b.Number >= s.NextBranch {
			t.Fatalf("branches %+v, the next one is %d", s.Branches, s.NextBranch)
		}
		if len(b.History) > 0 {
			if _, err := wal.ParseHistory(b.Timeline, b.History); err != nil {
				t.Fatalf("branch %+v: %v", b, err)
			}
		}
		s.Line(b.Number)
		s.BackedUp(b.Number)
		s.MainLeft(b.Number)
		s.Applicable(s.Horizon(b.Number))
		s.SystemOf(b.Number)
		for range s.ChunksOf(b.Number, placement.Chunk{}) {
		}
	}
	s.WantReplicas()
	if m := s.ClientMap(); m != nil {
		if err := m.Valid(); err != nil {
			t.Fatal(err)
		}
	}
}

// Whatever stands in the log, no node ends of it, and all nodes make the same of it: those that read the log, and those that got a snapshot on the way.
func TestNothingInTheLogEndsANode(t *testing.T) {
	r := randtest.New(t)
	all := kinds(t)
	for range randtest.Rounds(100) {
		log, late := New(nil), New(nil)
		for index := uint64(1); index <= 250; index++ {
			var b []byte
			c := all[r.IntN(len(all))]
			switch {
			case index == 1:
				b, _ = command.Encode(&command.MakeCluster{ID: "c", Name: "main", Format: 1, Shards: 8, SegmentBlocks: 131072})
			case r.IntN(20) == 0: // bytes that are nothing, but not of a newer release
				b = [][]byte{nil, {0}, {1}, {1, 255}, entryOf(uint64(1+r.IntN(len(all))), ""), entryOf(uint64(1+r.IntN(len(all))), "[7"), entryOf(2, `{"ID":7}`)}[r.IntN(7)]
			case r.IntN(3) == 0:
				b, _ = command.Encode(draw(r, log.State()))
			default:
				c = reflect.New(reflect.TypeOf(c).Elem()).Interface().(command.Command)
				fill(r, reflect.ValueOf(c).Elem())
				if c, ok := c.(*command.ReportChunks); ok && len(c.Reports) > 0 {
					c.Reports[0] &= 1 // no newer release's
				}
				b, _ = command.Encode(c)
			}
			admitted := log.Admit(b)
			o := log.Apply(&raft.Log{Index: index, Data: b}).(Outcome)
			if o.Err != nil || log.Err() != nil || log.State().Index != index {
				t.Fatalf("entry %q: %+v, %v", b, o, log.Err())
			}
			if strings.Contains(o.Refused, "can't be carried out") {
				t.Fatalf("a panic at %q: %s", b, o.Refused)
			}
			if (admitted != nil) != (o.Refused != "" && log.Skipped().Last == fmt.Sprintf("entry %d: %s", index, o.Refused)) {
				t.Fatalf("entry %q: %v before it was proposed, %+v then", b, admitted, o)
			}
			late.Apply(&raft.Log{Index: index, Data: b})
			use(t, log.State())
			if r.IntN(50) == 0 {
				snapshot, err := late.State().Encode()
				if err != nil {
					t.Fatal(err)
				}
				s, err := Decode(snapshot)
				if err != nil {
					t.Fatal(err)
				}
				late = New(s)
			}
		}
		x, _ := log.State().Encode()
		y, _ := late.State().Encode()
		if !bytes.Equal(x, y) {
			t.Fatalf("log:\n%s\nsnapshots and log:\n%s", x, y)
		}
	}
}

func TestBranchWithoutAHistoryThatParses(t *testing.T) {
	f := New(nil)
	apply := func(c command.Command) Outcome {
		b, err := command.Encode(c)
		if err != nil {
			t.Fatal(err)
		}
		return f.Apply(&raft.Log{Index: f.State().Index + 1, Data: b}).(Outcome)
	}
	for _, c := range []command.Command{
		&command.MakeCluster{ID: "c", Name: "main", Format: 1, Shards: 8, SegmentBlocks: 131072}, &command.PutNode{ID: "a", Name: "a", PageAddress: "h:1", Format: 1},
		&command.Attach{Conninfo: "c", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: "a"},
		&command.SetBranch{Timeline: 1, Start: 10, Imported: true, Importer: "a", Main: true},
	} {
		if o := apply(c); o.Err != nil || o.Refused != "" {
			t.Fatalf("%T: %+v", c, o)
		}
	}
	fork := &command.ForkBranch{Parent: 1, Fork: 100, Timeline: 2, History: []byte("nonsense")}
	b, _ := command.Encode(fork)
	var refused *RejectedError
	if err := f.Admit(b); !errors.As(err, &refused) {
		t.Errorf("it may be proposed: %v", err)
	}
	if o := apply(fork); o.Err != nil || !strings.Contains(o.Refused, "history of timeline 2") || len(f.State().Branches) != 1 || f.Skipped().Commands != 1 {
		t.Errorf("%+v, branches %+v", o, f.State().Branches)
	}
	fork.History = []byte("1\t0/64\tx\n")
	if o := apply(fork); o.Refused != "" || !slices.Equal(o.Result, []byte("2")) {
		t.Errorf("a good one behind it: %+v", o)
	}
}
