package backup

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
)

// ranged reads a layer within an object as a file. It downloads exactly what is asked for, until it sees a scan: one block asked for behind the other. For a scan
// it downloads windows. They have fixed places, so several readers share them, and most bytes come once. Other reads take nearBytes meanwhile.
type ranged struct {
	store        store.Store
	extents      *extents
	name         string
	offset, size int64
	lead         int64 // bytes that a scan may have read ahead

	mu   sync.Mutex
	runs []run // the latest one comes last
}

// run is a part of the layer that was read without a gap.
type run struct {
	start, end int64
	steps      int // reads that went on at its end
}

const (
	maxRuns   = 32
	scanSteps = 3 // make a run a scan

	// While a scan goes on, other reads take so many bytes: a restore also needs what lies beside them, and a request costs more than these bytes.
	nearBytes = 256 << 10

	// A layer of at most so many bytes is read with one request. Its ends and a block would take three, in two round trips.
	wholeLayer = 512 << 10

	minWindow = 128 << 10
	maxWindow = 2 << 20
)

// leadOf is a layer's share of the extents. A scan reads all layers of its path side by side, so this assumes the longest
// path that includes the layer.
func leadOf(m *Manifest, l Layer) int64 {
	together := m.path(m.Hi, true)
	for _, image := range m.Images() {
		if !slices.Contains(together, l) {
			together = m.path(image.Hi-1, true)
		}
	}
	if !slices.Contains(together, l) {
		together = m.Layers
	}
	share := float64(l.Length) / float64(bytesOf(together))
	return max(int64(share*scanLead), minWindow)
}

// window is the size of the layer's windows, in bytes. Those of all scans must fit into the extents.
func (r *ranged) window() int64 {
	if r.extents.wholeChunks() {
		return min(max(r.size/8, wholeLayer), maxWindow) // not by lead, which changes with the manifest
	}
	if r.extents.scans.Load() > 2 {
		return min(max(r.lead/4, minWindow), maxWindow)
	}
	return min(r.lead, maxWindow)
}

// rangedTimeout bounds one request for a part of an object.
const rangedTimeout = 30 * time.Second

// ReadAt implements io.ReaderAt.
func (r *ranged) ReadAt(p []byte, at int64) (n int, err error) {
	end, window := min(at+int64(len(p)), r.size), r.window()
	for scan := r.isScan(at, end); at < end; {
		var b []byte
		exact, start := r.key(at, end-at), at-at%window
		get := func(key extentKey) ([]byte, error) {
			start = key.start - r.offset
			return r.extents.get(key, func() ([]byte, error) { return r.read(context.Background(), start, key.length) })
		}
		near := r.key(at-at%nearBytes, nearBytes)
		restoring := time.Since(time.Unix(0, r.extents.askedAt.Load())) < scanPause
		scan = scan || (restoring && r.extents.has(r.key(start-window, window))) // a restore's workers overtake each other
		switch {
		case r.size <= wholeLayer:
			b, err = get(r.key(0, r.size))
		case r.extents.has(exact):
			b, err = get(exact)
		case r.extents.wholeChunks() && r.extents.has(r.key(start, window)):
			b, err = get(r.key(start, window))
		case r.extents.wholeChunks():
			b, err = get(near)
		case r.extents.has(r.key(start, window)) || (scan && !r.extents.has(near)):
			if scan && r.extents.scans.Load() <= 1 { // there is no room for more
				r.prefetch(at, window)
			}
			b, err = r.windowAt(start, window)
		case r.extents.has(near) || restoring:
			b, err = get(near)
		default:
			b, err = get(exact)
		}
		if err != nil {
			return 0, err
		}
		k := copy(p[n:], b[at-start:])
		n, at = n+k, at+int64(k)
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (r *ranged) key(start, length int64) extentKey {
	return extentKey{r.name, r.offset + start, min(length, r.size-start)}
}

// isScan notes a read, and tells whether it is a part of a scan.
func (r *ranged) isScan(start, end int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	joined := run{start: start, end: end}
	r.runs = slices.DeleteFunc(r.runs, func(x run) bool {
		if start > x.end || end < x.start {
			return false
		}
		if start == x.end {
			x.steps++
		}
		joined = run{min(joined.start, x.start), max(joined.end, x.end), joined.steps + x.steps}
		return true
	})
	joined.start = max(joined.start, start-r.window()) // a single read of what was scanned long ago is no scan
	joined.end = min(joined.end, end+r.window())
	r.runs = append(slices.Delete(r.runs, 0, len(r.runs)/maxRuns), joined)
	return joined.steps >= scanSteps
}

func (r *ranged) windowAt(start, window int64) ([]byte, error) {
	return r.extents.get(r.key(start, window), func() ([]byte, error) { return r.readWindow(context.Background(), start, window) })
}

func (r *ranged) prefetchWindow(start, window int64) {
	r.extents.prefetch(r.key(start, window), func(ctx context.Context) ([]byte, error) { return r.readWindow(ctx, start, window) })
}

func (r *ranged) readWindow(ctx context.Context, start, window int64) ([]byte, error) {
	length := min(window, r.size-start)
	r.extents.downloadedAt.Store(time.Now().UnixNano())
	r.extents.scannedBytes.Add(length)
	return r.read(ctx, start, length)
}

// prefetch has the windows behind a place read ahead, once a scan has passed a window. It waits for none.
func (r *ranged) prefetch(at, window int64) {
	start := at - at%window
	if !r.extents.has(r.key(start-window, window)) {
		return
	}
	for next := start + window; next < min(at+r.lead-window/2, r.size); next += window {
		r.prefetchWindow(next, window)
	}
}

func (r *ranged) read(ctx context.Context, at, length int64) (b []byte, err error) {
	for range layerRetries {
		ctx, cancel := context.WithTimeout(ctx, rangedTimeout)
		b, err = store.ReadAll(ctx, r.store, r.name, r.offset+at, length)
		cancel()
		if err == nil || !store.Temporary(err) {
			return b, err
		}
	}
	return nil, err
}
