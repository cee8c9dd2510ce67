package survey

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/wal/pg"
)

var (
	exhausted = Attempt{Outcome: Exhausted}
	denied    = Attempt{Outcome: Denied, Err: errors.New("trimmed")}
	failed    = Attempt{Outcome: Inconclusive, Err: errors.New("broken")}
)

func at(lsn pg.LSN) Positions { return Positions{Spooled: lsn, Readable: lsn, Stored: lsn} }

// scene is a leader with the peers a and b. Its attempts are those that the holders will answer with.
type scene struct {
	Survey
	a, b     Holder
	supplier string // the holder that has more WAL
}

// newScene returns a scene in which all WAL ends at 500.
func newScene(need Need) *scene {
	self := Self{Positions: at(500), From: 500, Leads: true}
	return &scene{
		Survey: Survey{Need: need, Began: 500, Self: self, Archive: exhausted, Restore: exhausted},
		a:      Holder{ID: "a", Name: "a", Alive: true, State: Running, Positions: at(500), Attempt: exhausted},
		b:      Holder{ID: "b", Name: "b", Alive: true, State: Running, Positions: at(500), Attempt: exhausted},
	}
}

// search returns the holders that a search tries, and its verdict.
func (x *scene) search(t *testing.T) (string, Choice) {
	answers := map[string]Attempt{"a": x.a.Attempt, "b": x.b.Attempt, "archive": x.Archive, "restore": x.Restore}
	s := Survey{Need: x.Need, Began: x.Began, Self: x.Self, Peers: Holders{x.a, x.b}}
	for i := range s.Peers {
		s.Peers[i].Attempt = Attempt{}
	}
	var tried []string
	for {
		c := Choose(s)
		holder := map[Action]string{FromPeer: c.Peer.Name, FromArchive: "archive", FromRestore: "restore"}[c.Action]
		if holder == "" {
			return strings.Join(tried, " "), c
		}
		if slices.Contains(tried, holder) {
			t.Fatalf("%s is tried again after %v", holder, tried)
		}
		tried = append(tried, holder)
		s.Record(c, answers[holder])
		if holder == x.supplier {
			s.Self.Spooled += 100
		}
	}
}

type searchCase struct {
	name     string
	change   func(*scene)
	tried    string
	verdict  Action
	obstacle string
}

func checkSearches(t *testing.T, need Need, prepare func(*scene), cases []searchCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			x := newScene(need)
			prepare(x)
			c.change(x)
			tried, got := x.search(t)
			if tried != c.tried || got.Action != c.verdict {
				t.Errorf("verdict %d after %q, want %d after %q", got.Action, tried, c.verdict, c.tried)
			}
			if (got.Obstacle == nil) != (c.obstacle == "") || !strings.Contains(fmt.Sprint(got.Obstacle), c.obstacle) {
				t.Errorf("the obstacle is %v, want %q", got.Obstacle, c.obstacle)
			}
		})
	}
}

func unchanged(*scene) {}

func TestSearchInGap(t *testing.T) {
	const all = "a b archive restore"
	checkSearches(t, Gap, unchanged, []searchCase{
		{"nobody has it", unchanged, all, Gone, ""},
		{"a peer has it", func(x *scene) { x.supplier = "a" }, "a b archive", Found, ""},
		{"the archive has it", func(x *scene) { x.supplier = "archive" }, "a b archive", Found, ""},
		{"the command has it", func(x *scene) { x.supplier = "restore" }, all, Found, ""},
		{"it has arrived since the refusal", func(x *scene) { x.Began = 400 }, "a b archive", Found, ""},
		{"a peer is silent", func(x *scene) { x.b.State = Silent }, all, Wait, "node b does not respond"},
		{"a spool is unopened", func(x *scene) { x.b.State = Unopened }, all, Wait, "node b has not opened"},
		{"a peer fails", func(x *scene) { x.a.Attempt = failed }, all, Wait, "node a: broken"},
		{"a peer's spool is empty", func(x *scene) { x.a.Attempt, x.a.Spooled = denied, 0 }, all, Gone, ""},
		{"its page store is ahead", func(x *scene) { x.a.Attempt, x.a.Positions = denied, Positions{Readable: 600} }, all, Wait, "node a: trimmed"},
		{"it is still starting", func(x *scene) { x.a.Attempt, x.a.Spooled, x.a.State = denied, 0, Starting }, all, Wait, "node a: trimmed"},
		{"a peer may have later WAL", func(x *scene) { x.a.Attempt = denied }, all, Wait, "node a: trimmed"},
		{"the archive fails", func(x *scene) { x.Archive = failed }, all, Wait, "archive: broken"},
		{"the command fails", func(x *scene) { x.Restore = failed }, all, Wait, "broken"},
		{"the command finds no hole", func(x *scene) { x.Restore.Outcome = Inconclusive }, all, Wait, ""},
		{"a peer has a command", func(x *scene) { x.b.MayRestore = true }, all, AwaitPeer, ""},
		{"another node leads", func(x *scene) { x.Self.Leads = false }, all, Wait, ""},
		{"ingest lags", func(x *scene) { x.Self.Readable = 400 }, all, Wait, ""},
		{"an old timeline", func(x *scene) { x.Self.Role = Ancestor }, all, Wait, ""},
		{"an inconsistent base backup", func(x *scene) { x.Self.Role = BaseBackup }, all, RepeatBackup, ""},
	})
}

func TestSearchInStall(t *testing.T) {
	leftBehind := func(x *scene) {
		x.a.Positions = at(900)
		x.a.Attempt = denied
	}
	checkSearches(t, Stall, leftBehind, []searchCase{
		{"the WAL in between is trimmed", unchanged, "a archive", Refill, ""},
		{"nobody is ahead", func(x *scene) { x.a.Positions = at(500) }, "", Wait, ""},
		{"the own copy is as far", func(x *scene) { x.Self.Readable = 900 }, "", Wait, ""},
		{"the archive has it", func(x *scene) { x.supplier = "archive" }, "a archive", Found, ""},
		{"a peer has only spooled it", func(x *scene) { x.b.Spooled, x.supplier = 600, "b" }, "a b", Found, ""},
		{"the peer is starting", func(x *scene) { x.a.State = Starting }, "a", Wait, ""},
		{"its spool is unopened", func(x *scene) { x.a.State = Unopened }, "a", Wait, ""},
		{"it fails", func(x *scene) { x.a.Attempt = failed }, "a", Wait, ""},
		{"it is silent", func(x *scene) { x.a = Holder{ID: "a"} }, "", Wait, ""},
		{"another peer is silent", func(x *scene) { x.b = Holder{ID: "b"} }, "a archive", Refill, ""},
		{"the archive fails", func(x *scene) { x.Archive = failed }, "a archive", Refill, ""},
	})
}

func TestExchange(t *testing.T) {
	checkSearches(t, Exchange, unchanged, []searchCase{
		{"all are level", unchanged, "a b", Wait, ""},
		{"the second may have still more", func(x *scene) { x.supplier = "a" }, "a b", Found, ""},
		{"the first seems down", func(x *scene) { x.a.Alive = false }, "b a", Wait, ""},
	})
}

func TestSearchForAPeer(t *testing.T) {
	checkSearches(t, PeerGap, func(x *scene) { x.a.InGap = true }, []searchCase{
		{"the command has it", func(x *scene) { x.supplier = "restore" }, "restore", Found, ""},
		{"hearsay ends no history", unchanged, "restore", Wait, ""},
		{"this node has it", func(x *scene) { x.a.Spooled = 400 }, "", Wait, ""},
		{"no gap", func(x *scene) { x.a.InGap = false }, "", Wait, ""},
	})
}
