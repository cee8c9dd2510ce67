package overlay

import (
	"bytes"
	"context"
	"crypto/rand"
	"strings"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

const (
	checkedFile  = "base/5/20000"
	checkedTuple = pg.BlockSize - 32
	checkedRedo  = modelLSN + 100
	checkedBase  = modelLSN + 200
	beforeRedo   = checkedRedo - 10
	afterRedo    = checkedRedo + 10
)

// checkScene has a server that has settled, and one heap page of which the nodes have their own version.
type checkScene struct {
	*model
	local, remote pg.Page
	control       pg.ControlFile
	duringRead    func()
}

func newCheckScene(t *testing.T) *checkScene {
	s := &checkScene{model: newEvictingModel(t, randtest.New(t), false), duringRead: func() {}}
	s.moveTo(modelLSN) // fetches the model's own files
	s.dir.o.Remote = s
	s.dir.o.DropHints = true
	s.local = make(pg.Page, pg.BlockSize)
	s.local.Init(0)
	s.local.SetLSN(beforeRedo)
	s.local.SetLower(pg.PageHeaderSize + pg.ItemIDSize)
	s.local.SetUpper(checkedTuple)
	s.local.SetItem(1, pg.NewItemID(checkedTuple, pg.LPNormal, 32))
	s.remote = bytes.Clone(s.local)
	f, err := s.dir.Create(checkedFile, 0o600, 0, 0)
	s.must(err)
	s.dir.Release(f)
	s.control = pg.ControlFile{Major: 15, State: pg.DBInProduction, WALSegmentSize: 16 << 20}
	s.put("postmaster.pid", "1")
	s.checkpoint(modelLSN)
	s.dir.observeServer()
	s.checkpoint(checkedRedo)
	s.moveTo(checkedBase)
	return s
}

func (s *checkScene) ReadPages(_ context.Context, _ Base, _ pg.RelFork, _ []pg.BlockNumber, dst []byte, _ func([]byte) bool) error {
	s.duringRead()
	copy(dst, s.remote)
	return nil
}

func (s *checkScene) put(name, content string) { s.must(replaceFile(s.disk, name, []byte(content))) }

func (s *checkScene) checkpoint(redo pg.LSN) {
	s.control.CheckPoint = redo
	s.control.Copy.Redo = redo
	content, err := s.control.Encode()
	s.must(err)
	s.put(controlFile, string(content))
}

func (s *checkScene) moveTo(base pg.LSN) {
	s.must(s.dir.Advance(s.Context(), Move{To: Base{LSN: base}}))
}

func (s *checkScene) writePage() {
	s.writeAt(checkedFile, s.local, 0)
}

// differ gives the two versions different data, and these LSNs.
func (s *checkScene) differ(local, remote pg.LSN) {
	s.remote[pg.BlockSize-1]++
	s.local.SetLSN(local)
	s.remote.SetLSN(remote)
}

// pageFate is what an eviction has done with a page.
type pageFate string

const (
	fateExact    pageFate = "evicted with its bytes"
	fateAdopted  pageFate = "evicted with the nodes' bytes"
	fateKept     pageFate = "kept"
	fateReported pageFate = "reported"
	fateCorrupt  pageFate = "reported as corrupt"
)

func (s *checkScene) fate() pageFate {
	s.writePage()
	freed, err := s.dir.Evict(s.Context(), Sizes{fileOf(20000): 1}, pg.BlockSize)
	s.must(err)
	got := pg.Page(s.read(checkedFile))
	exact, reported := bytes.Equal(got, s.local), s.dir.Mismatch() != ""
	switch {
	case freed == 0 && exact && !reported && s.dir.Corruption() != "":
		return fateCorrupt
	case freed == 0 && exact && reported:
		return fateReported
	case freed == 0 && exact:
		return fateKept
	case !reported && exact:
		return fateExact
	case !reported && bytes.Equal(got, s.remote):
		return fateAdopted
	}
	return "mishandled"
}

func TestEvictionChecksRedo(t *testing.T) {
	wrong := func(s *checkScene) { s.differ(beforeRedo, beforeRedo) }
	recent := func(s *checkScene) { s.differ(afterRedo, afterRedo) }
	vacuumed := func(s *checkScene) { rand.Read(s.local[100:checkedTuple]) }
	hinted := func(s *checkScene) { heap.Tuple(s.local[checkedTuple:]).SetInfomask(heap.XminCommitted) }
	missing := func(s *checkScene) { clear(s.remote) }
	stopped := func(s *checkScene) { s.must(s.disk.remove("postmaster.pid")) }
	restarted := func(s *checkScene) { s.put("postmaster.pid", "2") }
	standby := func(s *checkScene) {
		s.control.State = pg.DBInArchiveRecovery
		s.control.MinRecoveryPoint = checkedBase + 1000
		s.checkpoint(checkedRedo)
	}
	recopied := func(s *checkScene) {
		s.must(s.disk.mkdir("base/6", 0o700))
		s.must(s.dir.Rmdir("base/6"))
	}
	checksums := func(s *checkScene) {
		s.control.DataChecksumVersion = pg.ChecksumVersion
		s.checkpoint(checkedRedo)
		s.local.SetChecksum(0)
	}
	flipped := func(offset int) func(*checkScene) { return func(s *checkScene) { s.local[offset] ^= 1 } }
	type steps []func(*checkScene)
	for name, c := range map[string]struct {
		steps        steps
		first, later pageFate // before and after another checkpoint
	}{
		"wrong bytes":              {steps{wrong}, fateReported, fateReported},
		"wrong bytes on a standby": {steps{wrong, standby}, fateReported, fateReported},
		"skipped record":           {steps{func(s *checkScene) { s.differ(afterRedo, beforeRedo) }}, fateReported, fateReported},
		"missing page":             {steps{missing}, fateReported, fateReported},
		"garbage":                  {steps{func(s *checkScene) { rand.Read(s.remote[8:]) }}, fateReported, fateReported},
		"possibly half written":    {steps{recent}, fateKept, fateReported},
		"whole by its checksum":    {steps{recent, func(s *checkScene) { s.local.SetChecksum(0) }}, fateReported, fateReported},
		"wrong, with its checksum": {steps{wrong, checksums}, fateReported, fateReported},
		"flipped bit":              {steps{checksums, flipped(pg.BlockSize - 1)}, fateCorrupt, fateCorrupt},
		"flipped in free space":    {steps{checksums, flipped(500)}, fateCorrupt, fateCorrupt},
		"flipped in the header":    {steps{checksums, flipped(17)}, fateCorrupt, fateCorrupt},
		"flipped in a recent page": {steps{func(s *checkScene) { s.differ(afterRedo, beforeRedo) }, checksums, flipped(8000)}, fateKept, fateCorrupt},
		"torn, with checksums":     {steps{checksums, flipped(pg.BlockSize - 1), restarted}, fateKept, fateCorrupt},
		"dirty buffer":             {steps{func(s *checkScene) { s.differ(beforeRedo, afterRedo) }}, fateExact, fateKept},
		"discarded buffer":         {steps{func(s *checkScene) { s.differ(beforeRedo-1, beforeRedo) }}, fateKept, fateReported},
		"all-visible":              {steps{func(s *checkScene) { s.remote.SetFlags(pg.PageAllVisible) }}, fateKept, fateReported},
		"possibly torn":            {steps{wrong, restarted}, fateKept, fateReported},
		"inconsistent standby":     {steps{wrong, restarted, standby}, fateKept, fateKept},
		"database copied again":    {steps{wrong, recopied}, fateKept, fateReported},
		"written by a tool":        {steps{wrong, stopped}, fateKept, fateKept},
		"base backup":              {steps{wrong, func(s *checkScene) { s.put("backup_label", "") }}, fateKept, fateKept},
		"written meanwhile":        {steps{wrong, func(s *checkScene) { s.duringRead = s.writePage }}, fateKept, fateKept},
		"unlogged":                 {steps{wrong, func(s *checkScene) { s.put(checkedFile+"_init", "") }}, fateExact, fateExact},
		"unlogged build":           {steps{func(s *checkScene) { s.differ(buildLSN, 0) }}, fateExact, fateExact},
		"orphaned B-tree":          {steps{missing, func(s *checkScene) { s.local.SetSpecial(pg.BlockSize - 16) }}, fateExact, fateExact},
		"unknown access method":    {steps{func(s *checkScene) { s.local.SetSpecial(pg.BlockSize - 24) }}, fateExact, fateExact},
		"zero page":                {steps{func(s *checkScene) { clear(s.local) }}, fateExact, fateExact},
		"cleared pd_prune_xid":     {steps{func(s *checkScene) { s.remote.SetPruneXID(700) }}, fateExact, fateExact},
		"vacuumed":                 {steps{vacuumed}, fateAdopted, fateAdopted},
		"vacuumed, no server":      {steps{vacuumed, stopped}, fateKept, fateKept},
		"hints of a primary":       {steps{hinted}, fateExact, fateExact},
		"hints of a standby":       {steps{hinted, vacuumed, standby}, fateAdopted, fateAdopted},
	} {
		t.Run(name, func(t *testing.T) {
			s := newCheckScene(t)
			for _, step := range c.steps {
				step(s)
			}
			if got := s.fate(); got != c.first {
				t.Errorf("the page was %s, want %s", got, c.first)
			}
			s.checkpoint(checkedBase + 100)
			s.moveTo(checkedBase + 100)
			if got := s.fate(); got != c.later {
				t.Errorf("after a checkpoint, the page was %s, want %s", got, c.later)
			}
		})
	}
}

func TestMismatchesAreDurableAndBounded(t *testing.T) {
	s := newCheckScene(t)
	s.differ(beforeRedo, beforeRedo)
	s.fate()
	s.fate()
	s.crash()
	if got, want := s.dir.Mismatch(), "1 page differs from the nodes' version: block 0 of base/5/20000 at LSN 12/345678EA"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for block := range pg.BlockNumber(2 * maxMismatches) {
		s.dir.mismatches.add(mismatch{File: checkedFile, Block: block})
	}
	if got := s.dir.Mismatch(); !strings.HasPrefix(got, "at least 100 pages differ from the nodes' version, first block 0 ") {
		t.Errorf("got %q", got)
	}
}
