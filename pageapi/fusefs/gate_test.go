//go:build linux

package fusefs

import (
	"io"
	"os"
	"testing"
	"time"

	"everpage/wal/pg"
)

// fullLimiter slows down all writers, until the test lets them pass one by one.
type fullLimiter struct {
	Limiter
	arrived, pass chan struct{}
}

func (fullLimiter) Open(<-chan struct{}, string, uint32, bool) {}
func (fullLimiter) WriteBack(string, int) bool                 { return true }

func (l fullLimiter) Buffer(string) bool {
	l.arrived <- struct{}{}
	<-l.pass
	return true
}

func TestADelayedWriterHoldsUpNoReader(t *testing.T) {
	limiter := fullLimiter{arrived: make(chan struct{}, 100), pass: make(chan struct{})}
	f := newFixture(t)
	f.Limiter = limiter
	f.mountDisposable(t, new(countedWAL))
	path := f.mounted("base/5/99999")
	writer, err := os.Create(path)
	must(t, err)
	defer writer.Close()
	defer close(limiter.pass)
	page := make([]byte, pg.BlockSize)
	_, err = writer.Write(page)
	must(t, err)
	must(t, writer.Sync())
	reader, err := os.Open(path)
	must(t, err)
	defer reader.Close()
	_, err = writer.WriteAt(page, 0)
	must(t, err)
	must(t, writer.Sync()) // the open has refreshed the attributes

	for pages := int64(1); pages <= 3; pages++ {
		written := make(chan error, 1)
		go func() {
			_, err := writer.Write(page)
			written <- err
		}()
		select {
		case <-limiter.arrived:
		case <-written:
			t.Fatalf("write %d was not delayed", pages)
		}
		release := time.AfterFunc(time.Minute, func() { limiter.pass <- struct{}{} })
		size, err := reader.Seek(0, io.SeekEnd)
		must(t, err)
		_, err = reader.ReadAt(make([]byte, pg.BlockSize), 0)
		must(t, err)
		if !release.Stop() || size != pages*pg.BlockSize {
			t.Fatalf("the reader has waited for write %d, and found %d bytes", pages, size)
		}
		limiter.pass <- struct{}{}
		must(t, <-written)
	}
}
