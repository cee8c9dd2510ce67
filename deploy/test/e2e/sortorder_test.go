package e2e

import (
	"testing"
)

// Keys and indexes on text return with their table, although this machine has another version of their collation.
func TestUndoDropWithAnotherCollationVersion(t *testing.T) {
	t.Parallel()
	s := undoScene{T: t, node: newNode(t), primary: newPrimary(t), database: "postgres"}
	s.common = []string{"--clones", newCloneHome(t, s.node).Dir}
	s.commit(`create table words (id text collate "und-x-icu" primary key, name text collate "und-x-icu");
		create index on words (name);
		insert into words values ('a', 'b');
		update pg_collation set collversion = 'older' where collname = 'und-x-icu'`)
	attach(t, s.node, s.primary)
	s.undo(0, s.commit("drop table words"), s.into()...)
	s.want("select string_agg(indexname, ' ' order by indexname) from pg_indexes where tablename = 'words'", "words_name_idx words_pkey")
}
