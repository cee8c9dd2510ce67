package quota

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
)

func limits() Limits { return Limits{Bytes: 1 << 20, Streams: 64, Conns: 8, Unread: time.Minute} }

func open(t *testing.T, c *Conn) *Stream {
	t.Helper()
	s, err := c.Open()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// now takes without waiting.
func now(s *Stream, n int64) error { return s.Take(context.Background(), n, 0) }

// However many connections take all that they can get and then stand still, the next one gets something.
func TestTheGreedyMakeRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := limits()
		l.Conns = 1000
		q := New(l)
		for range 40 {
			c := q.Connect(func() {})
			for s := open(t, c); now(s, 8<<10) == nil; {
				s.Send(8 << 10)
			}
			for {
				if _, err := c.Open(); err != nil {
					break
				}
			}
		}
		last := q.Connect(func() { t.Error("who wants little was closed") })
		if err := open(t, last).Take(t.Context(), 100<<10, 10*time.Second); err != nil {
			t.Error(err)
		}
	})
}

// Whatever a client had when it went away is free: nobody has to give anything back.
func TestWhatIsGoneIsFree(t *testing.T) {
	q := New(limits())
	c := q.Connect(func() {})
	unread, gone := open(t, c), open(t, c)
	for _, s := range []*Stream{unread, gone} {
		if err := s.Take(t.Context(), 1000, time.Second); err != nil {
			t.Fatal(err)
		}
		s.Send(1000)
	}
	unread.End(false) // it was answered, and the answer is still there
	gone.End(true)
	gone.Free(1000) // who sent it may say so late
	if got := q.Usage(); got != (Usage{Bytes: 1000, Conns: 1}) {
		t.Errorf("an answer that is not read yet: %+v", got)
	}
	c.End()
	unread.Free(1000)
	if got := q.Usage(); got != (Usage{}) {
		t.Errorf("a connection that has ended: %+v", got)
	}
	if err := unread.Take(t.Context(), 1, time.Second); !errors.Is(err, ErrExhausted) {
		t.Errorf("bytes for a connection that has ended: %v", err)
	}
}

func TestWhoWaitsGetsWhatIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(limits())
		first := open(t, q.Connect(func() {}))
		if err := first.Take(t.Context(), 1<<20, time.Second); err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		for range 3 {
			s := open(t, q.Connect(func() {}))
			wg.Go(func() {
				if err := s.Take(t.Context(), 1<<19, time.Minute); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Second)
				s.Drop(1 << 19)
			})
		}
		synctest.Wait()
		if err := open(t, q.Connect(func() {})).Take(t.Context(), 1, time.Second); !errors.Is(err, ErrExhausted) {
			t.Errorf("a byte more than there are: %v", err)
		}
		first.Drop(1 << 20)
		wg.Wait()
		if got := q.Usage().Bytes; got != 0 {
			t.Errorf("%d bytes are under way", got)
		}
	})
}

func TestWhoDoesNotReadIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := New(limits())
		closed := map[string]time.Duration{}
		began := time.Now()
		client := func(name string) *Stream {
			s := open(t, q.Connect(func() { closed[name] = time.Since(began) }))
			if err := s.Take(t.Context(), 1000, time.Second); err != nil {
				t.Fatal(err)
			}
			return s
		}
		client("asks for what takes long")
		client("never reads").Send(1000)
		slow := client("reads slowly")
		slow.Send(1000)
		for range 10 {
			time.Sleep(50 * time.Second)
			slow.Free(100)
		}
		synctest.Wait()
		if at, ok := closed["never reads"]; !ok || at < time.Minute || at > 2*time.Minute || len(closed) != 1 {
			t.Errorf("closed: %v", closed)
		}
		if got := q.Usage(); got.Conns != 2 || got.Bytes != 1000 {
			t.Errorf("%+v", got)
		}
	})
}

func TestTheMostSilentMakesRoom(t *testing.T) {
	q := New(limits())
	var closed []int
	var conns []*Conn
	for i := range 8 {
		conns = append(conns, q.Connect(func() { closed = append(closed, i) }))
	}
	open(t, conns[0])
	q.Connect(func() {})
	q.Connect(func() {})
	if len(closed) != 2 || closed[0] != 1 || closed[1] != 2 {
		t.Errorf("closed: %v", closed)
	}
}

// Whatever many clients do, in whatever order, all is free in the end, and never more in use than may be.
func TestAllIsFreeInTheEnd(t *testing.T) {
	seed := randtest.Seed(t)
	q := New(limits())
	var wg sync.WaitGroup
	for i := range 16 {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(seed, uint64(i)))
			for range 300 {
				c := q.Connect(func() {})
				for range r.IntN(6) {
					s, err := c.Open()
					if err != nil {
						continue
					}
					n := int64(1 + r.IntN(1<<18))
					if err := s.Take(t.Context(), n, time.Duration(r.IntN(1000))*time.Microsecond); err == nil {
						switch r.IntN(4) {
						case 0:
							s.Drop(n)
						case 1:
							s.Send(n)
							s.Free(n)
						case 2:
							s.Send(n)
						}
					}
					if used := q.Usage(); used.Bytes < 0 || used.Bytes > 1<<20 || used.Streams < 0 || used.Streams > 64 || used.Conns > 8 {
						t.Errorf("%+v", used)
					}
					if r.IntN(3) > 0 {
						s.End(r.IntN(2) == 0)
					}
				}
				c.End()
			}
		})
	}
	wg.Wait()
	if got := q.Usage(); got != (Usage{}) || q.waiting.Len() != 0 {
		t.Errorf("%+v, %d wait", got, q.waiting.Len())
	}
}

// Seven clients hold nearly all memory for their work, and wait for more. They must be able to send, and so to finish.
func TestHoldersOfMemoryCanRespond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work, response = 128 << 10, 4 << 10
		q := New(limits())
		var holders []*Stream
		for range 7 {
			s := open(t, q.Connect(func() {}))
			if err := now(s, work); err != nil {
				t.Fatal(err)
			}
			holders = append(holders, s)
		}
		s := holders[0]
		go open(t, s.conn).Take(t.Context(), 2*work, time.Hour)
		synctest.Wait()
		for range 3 {
			if err := s.TakeResponse(t.Context(), response, time.Second); err != nil {
				t.Fatal(err)
			}
			if used := q.Usage().Bytes; used != 7*work+response {
				t.Fatalf("%d bytes are in use", used)
			}
			s.Send(response)
			time.AfterFunc(time.Millisecond, func() { s.Free(response) })
		}
	})
}
