// Package bench takes the measurements of everpage bench.
package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"syscall"
	"time"

	"everpage/chunk"
	"everpage/chunk/ingest"
	"everpage/chunk/offline"
	"everpage/cluster/placement"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// Ingest measures how fast the WAL that follows a base is ingested.
type Ingest struct {
	Base, WAL     string // see offline.Open
	Store         string // directory of the page store; empty for a temporary one
	DecodeOnly    bool
	Profile       string // file for a CPU profile, or empty
	CacheBytes    int64
	MemtableBytes int64
}

// IngestResult is what bench ingest has measured. Times are in seconds, CPU time is that of all threads.
type IngestResult struct {
	Mode          string  `json:"mode"` // ingest or decode
	Start         pg.LSN  `json:"start"`
	End           pg.LSN  `json:"end"`
	Records       uint64  `json:"records"`
	PageChanges   uint64  `json:"page_changes,omitempty"`
	WALBytes      uint64  `json:"wal_bytes"`
	ImportSeconds float64 `json:"import_seconds,omitempty"`
	ImportBytes   int64   `json:"import_bytes,omitempty"`
	ReadSeconds   float64 `json:"readable_seconds,omitempty"` // until the last LSN could be read
	Seconds       float64 `json:"seconds"`                    // until it was durable, too
	CPUSeconds    float64 `json:"cpu_seconds"`
	MBPerSecond   float64 `json:"mb_per_second"`     // of WAL, 10⁶ bytes
	MBPerCPU      float64 `json:"mb_per_cpu_second"` // of WAL
	StoreBytes    uint64  `json:"store_bytes,omitempty"`
	WrittenBytes  uint64  `json:"written_bytes,omitempty"` // by ingest and compactions, import included
	Images        uint64  `json:"images_added,omitempty"`
	PeakRSSBytes  uint64  `json:"peak_rss_bytes"`
	EndReason     string  `json:"end_reason"`
}

// Run takes the measurement.
func (f *Ingest) Run(ctx context.Context) (*IngestResult, error) {
	src, err := offline.Open(f.Base, f.WAL)
	if err != nil {
		return nil, err
	}
	if f.DecodeOnly {
		return f.decode(ctx, src)
	}
	if f.Store == "" {
		dir, err := os.MkdirTemp("", "everpage-bench-")
		if err != nil {
			return nil, err
		}
		defer os.RemoveAll(dir)
		f.Store = dir
	}
	return f.ingest(ctx, src)
}

// benchBranch is the lineage that is written.
const benchBranch = 1

func (f *Ingest) ingest(ctx context.Context, src *offline.Source) (res *IngestResult, err error) {
	store, err := chunk.Open(chunk.Options{
		Dir: filepath.Join(f.Store, "store"), Redoer: redo.Redoer{Major: src.Control.Major}, Checksum: pg.Checksum, CacheBytes: f.CacheBytes, MemtableBytes: f.MemtableBytes,
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	res = &IngestResult{Mode: "ingest", Start: src.Redo}
	began := time.Now()
	im, err := src.Import(ctx, store, benchBranch)
	if err != nil {
		return nil, err
	}
	if err := store.Flush(); err != nil {
		return nil, err
	}
	res.ImportSeconds, res.ImportBytes = time.Since(began).Seconds(), im.Bytes
	p, err := ingest.Open(store, ingest.Options{Branch: benchBranch, Major: src.Control.Major})
	if err != nil {
		return nil, err
	}
	defer p.Close()
	reader, dir, err := src.Reader(src.Redo)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	err = f.measure(res, func() error {
		began := time.Now()
		err := p.Drain(ctx, reader)
		if !wal.IsEnd(err) {
			return err
		}
		res.EndReason = err.Error()
		res.ReadSeconds = time.Since(began).Seconds()
		return store.Flush()
	})
	if err != nil {
		return nil, err
	}
	durable, _ := store.Durable(benchBranch)
	if end := reader.Position(); durable.Readable < end {
		return nil, fmt.Errorf("WAL was read up to %s, but is durable only up to %s", end, durable.Readable)
	}
	st := store.Stats()
	res.Records, res.StoreBytes, res.WrittenBytes, res.Images = p.Records, st.DiskBytes, st.Written, st.Images
	res.finish(reader.Position())
	return res, nil
}

func (f *Ingest) decode(ctx context.Context, src *offline.Source) (*IngestResult, error) {
	reader, dir, err := src.Reader(src.Redo)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	state := redo.NewControlState(src.Control.Copy, src.Checkpoint, &src.Control)
	// A cluster of two nodes, of which this one owns no shard.
	shards := placement.NewFinder(pg.SegmentBlocks, placement.DefaultShards)
	others := make([]bool, placement.DefaultShards)
	owns := func(key pg.PageKey) bool { return others[shards.Shard(key)] }
	res := &IngestResult{Mode: "decode", Start: src.Redo}
	var s ingest.Scanned
	err = f.measure(res, func() error {
		s, err = ingest.Scan(ctx, reader, &state, owns)
		if wal.IsEnd(err) {
			res.EndReason = err.Error()
			return nil
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if s.Owned != 0 {
		return nil, fmt.Errorf("internal error: %d pages passed a filter that should reject all", s.Owned)
	}
	res.Records, res.PageChanges = s.Records, s.Pages
	res.finish(s.End)
	return res, nil
}

// measure times fn, and profiles it where that was asked for.
func (f *Ingest) measure(res *IngestResult, fn func() error) error {
	if f.Profile != "" {
		out, err := os.Create(f.Profile)
		if err != nil {
			return err
		}
		defer out.Close()
		if err := pprof.StartCPUProfile(out); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	cpu, began := cpuTime(), time.Now()
	err := fn()
	res.Seconds, res.CPUSeconds = time.Since(began).Seconds(), (cpuTime() - cpu).Seconds()
	return err
}

func (r *IngestResult) finish(end pg.LSN) {
	r.End, r.WALBytes = end, uint64(end-r.Start)
	r.MBPerSecond, r.MBPerCPU = float64(r.WALBytes)/1e6/r.Seconds, float64(r.WALBytes)/1e6/r.CPUSeconds
	r.PeakRSSBytes = peakRSS()
}

// cpuTime is the processor time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// peakRSS is the largest resident set that this process had, bytes.
func peakRSS() uint64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return uint64(u.Maxrss) * 1024
}
