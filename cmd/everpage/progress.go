package main

import (
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cmd/internal/values"
)

// progress tells on a terminal, in one line that is overwritten, how far a long command is; elsewhere it writes a line every ten seconds.
type progress struct {
	w        io.Writer
	quiet    bool
	terminal bool
	started  time.Time
	last     time.Time
	shown    bool
}

func newProgress(f *os.File, quiet bool) *progress {
	return &progress{w: f, quiet: quiet, terminal: isTerminal(f), started: time.Now(), last: time.Now()}
}

// Show implements restore.Progress.
func (p *progress) Show(what string, done, total int64, message string) {
	every := 10 * time.Second
	if p.terminal {
		every = 200 * time.Millisecond
	}
	now := time.Now()
	if p.quiet || now.Sub(p.last) < every {
		return
	}
	p.last, p.shown = now, true
	line := what
	if total > 0 {
		elapsed := now.Sub(p.started)
		line += fmt.Sprintf("  %s of %s (%d %%)", values.Size(done), values.Size(total), min(100, done*100/total))
		if done > 0 && done < total {
			rate := float64(done) / elapsed.Seconds()
			line += fmt.Sprintf("  %s/s  %s left", values.Size(int64(rate)), time.Duration(float64(total-done)/rate*float64(time.Second)).Round(time.Second))
		}
	}
	if message != "" {
		line += "  " + message
	}
	if p.terminal {
		fmt.Fprintf(p.w, "\r\033[K%s", line)
	} else {
		fmt.Fprintln(p.w, line)
	}
}

// Done clears the line.
func (p *progress) Done() {
	if p.shown && p.terminal {
		fmt.Fprint(p.w, "\r\033[K")
	}
	p.shown = false
}

// showElapsed reports how long a step has taken until stop is called.
func showElapsed(g *globals, what string) (stop func()) {
	return showEverySecond(g.quiet, what, time.Duration.String)
}

// showDiffProgress reports the pages read and the rows found until stop is called. It keeps out of rows that stream to a
// terminal. pages is for rowchange.Filter.Progress.
func showDiffProgress(g *globals, found *atomic.Int64) (pages func(done, total int64), stop func()) {
	var read atomic.Pointer[[2]int64]
	pages = func(done, total int64) { read.Store(&[2]int64{done, total}) }
	return pages, showEverySecond(g.quiet || g.output != "table" && isTerminal(os.Stdout), "comparing", func(d time.Duration) string {
		text := d.String()
		if p := read.Load(); p != nil {
			text += fmt.Sprintf(", %d of %d pages read", p[0], p[1])
		}
		if n := found.Load(); n > 0 {
			text += ", " + count(int(n), "changed row") + " so far"
		}
		return text
	})
}

func showEverySecond(quiet bool, what string, detail func(elapsed time.Duration) string) (stop func()) {
	p, stopped := newProgress(os.Stderr, quiet), make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		defer p.Done()
		for {
			select {
			case <-stopped:
				return
			case <-time.After(time.Second):
				p.Show(what, 0, 0, detail(time.Since(p.started).Round(time.Second)))
			}
		}
	})
	return func() { close(stopped); running.Wait() }
}
