package backup

import (
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/deploy/test/storetest"
)

// recoveredNode has only the metadata of a backup, and counts the downloads of the object with the base layer of shard 0.
type recoveredNode struct {
	*world
	objects   store.Store
	watched   store.Store
	fault     storetest.Fault // of requests for that object
	downloads atomic.Int64
	base      Layer
	original  []byte
	dir       string
	pages     *chunk.Store

	record   *DamageRecord
	repairer *Uploader
	restorer *ShardRestorer
}

func newRecoveredNode(t *testing.T) *recoveredNode {
	n := &recoveredNode{}
	n.world, n.objects, n.dir = threeUploads(t)
	u, _ := n.uploader(n.objects, n.dir)
	n.pages = n.uploaded(u, n.objects)
	n.base = n.manifests(u)[0].Layers[0]
	original, err := store.ReadAll(t.Context(), n.objects, n.base.Object, 0, -1)
	n.must(err)
	n.original = original
	n.watched = &storetest.Faulty{Store: n.objects, Decide: func(op, name string) storetest.Fault {
		if name != n.base.Object {
			return storetest.Fault{}
		}
		if op == "get" {
			n.downloads.Add(1)
		}
		return n.fault
	}}
	n.restart()
	return n
}

func (n *recoveredNode) restart() {
	log := slog.New(slog.DiscardHandler)
	n.record = OpenDamageRecord(filepath.Join(n.dir, "proofs"), log, func() {})
	n.repairer, _ = n.uploader(n.watched, n.dir)
	n.repairer.opt.History = n.pages
	n.repairer.opt.Damage = n.record
	source := NewSource(n.watched, n.repairer.opt.Registry)
	source.Damage = n.record
	n.restorer = &ShardRestorer{Source: source, Store: n.watched, Target: n.pages, Log: log}
}

// replaceObject deletes the object if body is nil.
func (n *recoveredNode) replaceObject(body []byte) {
	n.must(n.objects.Delete(n.t.Context(), n.base.Object))
	if body != nil {
		n.must(n.objects.Put(n.t.Context(), n.base.Object, store.Bytes(body)))
	}
}

func (n *recoveredNode) damage(how string) {
	middle := n.base.Offset + n.base.Length/2
	flipped := slices.Clone(n.original)
	flipped[middle] ^= 1
	n.replaceObject(map[string][]byte{"missing": nil, "truncated": n.original[:middle], "flipped": flipped}[how])
}

func (n *recoveredNode) fillShard() error {
	return n.restorer.fill(n.t.Context(), shardKey{testBranch, 0})
}

func (n *recoveredNode) verifyShard() error {
	v := &Verifier{Source: n.restorer.Source, Store: n.watched}
	_, err := v.Verify(n.t.Context(), testBranch, 0, Needs{Horizon: n.base.Lo, To: n.lsn})
	return err
}

func TestDamageIsProvenOnce(t *testing.T) {
	for how := range spoilers {
		t.Run(how, func(t *testing.T) {
			n := newRecoveredNode(t)
			n.damage(how)
			meet := func(work ...func() error) (downloads int64) {
				t.Helper()
				for _, attempt := range work {
					if err := attempt(); err == nil || !strings.Contains(err.Error(), n.base.Object) {
						t.Fatalf("the object is not named: %v", err)
					}
				}
				return n.downloads.Swap(0)
			}
			repair := func() error {
				var r Repairs
				n.must(n.repairer.repair(t.Context(), n.record.Objects(), &r))
				return append(r.Left, nil)[0]
			}
			meet(n.fillShard, repair)
			if got := meet(n.fillShard, repair, n.verifyShard); got != 0 {
				t.Errorf("%d downloads after the proof", got)
			}
			n.restart()
			if got := meet(n.fillShard, n.verifyShard); got != 0 || !n.restorer.Source.Damaged(t.Context(), testBranch, 0) {
				t.Errorf("%d downloads after a restart, with the record %q", got, n.record.Objects())
			}

			n.replaceObject(n.original)
			n.must(n.fillShard(), repair())
			n.restart()
			if left := n.record.Objects(); len(left) > 0 {
				t.Errorf("after the object was put back, the record has %q", left)
			}
		})
	}
}

func TestFailedRequestsProveNothing(t *testing.T) {
	n := newRecoveredNode(t)
	faults := []storetest.Fault{{Truncate: true}}
	for _, kind := range []error{store.ErrUnavailable, store.ErrThrottled, store.ErrAuth, store.ErrArchived, store.ErrKey} {
		faults = append(faults, storetest.Fault{Err: &store.Error{Op: "get", Name: n.base.Object, Kind: kind}})
	}
	for _, n.fault = range faults {
		if err := n.fillShard(); err == nil || len(n.record.Objects()) > 0 {
			t.Errorf("with %+v, the record has %q: %v", n.fault, n.record.Objects(), err)
		}
	}
}

func TestCollectedObjectIsNotMissing(t *testing.T) {
	n := newRecoveredNode(t)
	n.damage("missing")
	other, _ := n.uploader(n.objects, n.dir) // whose new manifests n does not learn of
	n.must(other.repair(t.Context(), nil, &Repairs{}))
	if err := n.fillShard(); err == nil || len(n.record.Objects()) > 0 {
		t.Errorf("the record has %q: %v", n.record.Objects(), err)
	}
}

func TestProofOfAnUnchangedObjectExpires(t *testing.T) {
	n := newRecoveredNode(t)
	n.fault.Flip = true
	if err := n.fillShard(); !isProven(err) {
		t.Fatal(err)
	}
	n.fault.Flip = false
	proof := n.record.proofs[n.base.part()]
	proof.Checked = proof.Checked.Add(-shortestProof)
	n.record.proofs[n.base.part()] = proof
	n.must(n.fillShard())
}

func TestUploadsGoAroundACorruptManifest(t *testing.T) {
	for _, evicted := range []bool{false, true} {
		w, objects, dir := threeUploads(t)
		u, registry := w.uploader(objects, dir) // it has no manifests in memory
		ref, err := ParseRef(registry.Current(testBranch, 0).Ref)
		w.must(err)
		objects.(*storetest.Memory).Flip(ref.Object, ref.Offset+ref.Length/2)
		if evicted {
			w.evictAll()
		}
		w.grow(60)
		err = u.upload(t.Context())
		if end := registry.Current(testBranch, 1).LSN; end != w.lsn || store.IsDamage(err) != evicted {
			t.Fatalf("evicted %t: the next shard ends at %s, want %s: %v", evicted, end, w.lsn, err)
		}
		if !evicted {
			w.recover(objects)
		}
	}
}
