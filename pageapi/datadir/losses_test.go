package datadir

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Only a read of one block proves a loss, and any other failure beside it is still an error.
func TestReadAround(t *testing.T) {
	for _, c := range []struct {
		second, err error // the error of block 12, and the result
		lost        []pg.BlockNumber
		read        pg.BlockNumber
	}{
		{nil, nil, []pg.BlockNumber{5}, 12},
		{ErrPageLost, nil, []pg.BlockNumber{5, 12}, 11},
		{ErrSomePageLost, ErrSomePageLost, []pg.BlockNumber{5}, 8},
		{errRead, errRead, []pg.BlockNumber{5}, 5},
	} {
		var lost []pg.BlockNumber
		var read pg.BlockNumber
		failures := map[pg.BlockNumber]error{5: ErrPageLost, 12: c.second}
		err := ReadAround(3, 13, func(first, n pg.BlockNumber) error {
			for i := range n {
				if err := failures[first+i]; err != nil {
					return err
				}
			}
			read += n
			return nil
		}, func(block pg.BlockNumber, _ error) { lost = append(lost, block) })
		if !errors.Is(err, c.err) || !slices.Equal(lost, c.lost) || read != c.read {
			t.Errorf("%+v: read %d, lost %v: %v", c, read, lost, err)
		}
	}
}

func TestDamageThatNoOptionAccepts(t *testing.T) {
	s := newFake(17)
	s.add(20000, pg.MainFork, 4)
	keep, zero := s.options(), s.options()
	keep.KeepDamage, zero.Zero = true, &Losses{}
	refuses := func(o Options, d Damage) bool {
		s.damage = []Damage{d}
		_, err := Plan(t.Context(), s, o)
		return errors.As(err, new(*DamagedError))
	}
	for _, slru := range pg.SLRUs() {
		if d := (Damage{RelFork: pg.SLRUPage(slru, 0).RelFork}); !refuses(keep, d) || !refuses(zero, d) {
			t.Errorf("damage to %s is accepted", slru)
		}
	}
	if table := s.relations[0].RelFork; refuses(keep, Damage{RelFork: table, Block: 3}) || !refuses(keep, Damage{RelFork: table, Block: 4}) {
		t.Error("damage must be kept exactly if a server would read it")
	}
}

func TestAZeroedCatalogAdvisesAnEarlierTarget(t *testing.T) {
	const pgAttribute = 1249
	effect := effectOf(&pgcatalog.Classes{}, &pgcatalog.Class{Oid: pgAttribute}, pg.MainFork)
	if !strings.Contains(effect, "the database may be unusable") || !strings.Contains(effect, "an earlier target") {
		t.Error(effect)
	}
}
