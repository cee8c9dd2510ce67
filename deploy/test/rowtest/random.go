package rowtest

import (
	"fmt"
	"strings"
)

// statements are what random transactions are made of. $id is a row's key, and $n a number that is used once, so that
// no transaction adds a row equal to one that it removes.
var statements = []string{
	`update items set n = $n where id between $id and $id + 3`,
	`update items set n = $n, price = $n / 7.0, ratio = $n / 7.0::float8, at = '2020-02-03 04:05:06.789+01', flag = $n % 2 = 0,
		doc = jsonb_build_object('n', $n, 'list', array[1.50, 2]), raw = '{ "n":  $n }', tags = array['a b', null, '"'], mood = 'glad',
		pair = ($n, 'x, y'), span = int4range(0, $n), attrs = hstore('n', '$n'), spot = point($n, 0.1), bytes = '\x00ff5c' where id = $id`,
	`update items set body = noise($n, 300), later = null where id = $id`,
	`update items set n = n where id between $id and $id + 3`,
	`insert into items (id, n, body) values ($id + 100, $n, noise($n, 5)) on conflict (id) do update set n = excluded.n`,
	`delete from items where id = $id`,
	`select from items where id between $id and $id + 5 for key share`,
	`select from items where id = $id for update`,
	`insert into lines (item, n) select id, $n from items where id between $id and $id + 2`,
	`update lines set n = $n where id = $id`,
	`insert into keyless values ($id, $n), ($id, $n), (null, $n)`,
	`update keyless set n = $n where ctid = (select min(ctid) from keyless where id = $id % 100)`,
	`delete from keyless where ctid in (select ctid from keyless where id = $id % 100 limit 2)`,
	`update parted set region = 1 - region, n = $n where id = $id`,
	`update parted set n = $n where id between $id and $id + 3`,
	`delete from parted where id = $id`,
	`update "Odd schema"."it's ""naïve""; --" set "select" = E'$n\n''); --' where "the id" = $id`,
}

// randomScript returns the steps of a random transaction. It may fail on another session's lock, and is then rolled back.
func (w *Workload) randomScript() *script {
	s := &script{name: "random", mayFail: true, steps: []string{"a: begin"}}
	for range 2 + w.random.IntN(8) {
		w.serial++
		sql := strings.NewReplacer("$id", fmt.Sprint(1+w.random.IntN(200)), "$n", fmt.Sprint(w.serial)).
			Replace(statements[w.random.IntN(len(statements))])
		switch w.random.IntN(6) {
		case 0:
			sql = "savepoint s; " + sql + "; rollback to s"
		case 1:
			sql = "savepoint s; " + sql + "; release s"
		case 2:
			s.steps = append(s.steps, "b: vacuum (truncate off) items, keyless, parted")
		}
		s.steps = append(s.steps, "a: "+sql)
	}
	if w.random.IntN(5) == 0 {
		s.steps = append(s.steps, "a: rollback")
	} else {
		s.steps = append(s.steps, "a: commit")
	}
	return s
}
