package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
)

const selectionHelp = `--from with --touching selects the transactions of a span that changed a table; --kind and
--matching narrow that. They are selected whole, with their cascades and the work of their triggers.
An undo is selected only by --xid. If nothing is selected, the exit code is 3. --episode takes the
code that "everpage changes" prints for many transactions, and always selects exactly those.
--xid and --episode can be repeated and combined.`

// selectionFlags select transactions by ID, or by what they did in a span.
type selectionFlags struct {
	changelist.Selection // pinned: a command that repeats it selects the same transactions
	span                 spanFlags
	xids                 []string
	episodes             []string
	codes                []changelist.Code
	touching             []relation.Name

	mustBeUnambiguous bool // the command writes, and the user has chosen no lineage
}

// targetList is a repeatable flag that counts as empty if one of its values is.
type targetList struct {
	pflag.Value
	pflag.SliceValue
}

func (l targetList) String() string {
	if slices.Contains(l.GetSlice(), "") {
		return ""
	}
	return strings.Join(l.GetSlice(), ",")
}

func (s *selectionFlags) flags(f *pflag.FlagSet, fromDefault string) {
	list := func(values *[]string, name, usage string) {
		f.StringArrayVar(values, name, nil, usage+" (can be repeated)")
		flag := f.Lookup(name)
		flag.Value, flag.DefValue = targetList{flag.Value, flag.Value.(pflag.SliceValue)}, ""
	}
	s.span.flags(f, fromDefault)
	list(&s.xids, "xid", "select the transaction with this `ID`")
	list(&s.episodes, "episode", "select the transactions for which \"everpage changes\" printed this `code`")
	list(&s.Touching, "touching", "select the transactions of the span that changed this `table`")
	list(&s.Kinds, "kind", "select by the `kind` of change: insert, update, delete, truncate or drop; the last two need no --touching")
	f.StringVar(&s.Matching, "matching", "", "with --touching: select by an SQL `condition` that a changed row met before or after its change")
	f.StringVar(&s.Database, "database", "", "`name` of the tables' database, if several databases have such a table")
}

func (s *selectionFlags) bySpan() bool { return len(s.Touching)+len(s.Kinds) > 0 }

func (s *selectionFlags) byID() bool { return len(s.xids)+len(s.episodes) > 0 }

// parse validates the flags.
func (s *selectionFlags) parse() (err error) {
	switch {
	case len(s.xids) > 0 && (s.span.From+s.span.To+s.Matching != "" || s.bySpan()):
		return usageError{errors.New("--xid cannot be used with --from, --to, --touching, --kind or --matching")}
	case len(s.episodes) > 0 && (s.span.From+s.span.To+s.Matching != "" || s.bySpan()):
		return usageError{errors.New("--episode cannot be used with --from, --to, --touching, --kind or --matching")}
	case s.Matching != "" && len(s.Touching) == 0:
		return usageError{errors.New("--matching requires --touching")}
	}
	for _, text := range splitCommas(s.episodes) {
		code, err := changelist.ParseCode(text)
		if err != nil {
			return usageError{fmt.Errorf("invalid --episode %q: %w", text, err)}
		}
		s.codes = append(s.codes, code)
	}
	s.Kinds = splitCommas(s.Kinds)
	for _, kind := range s.Kinds {
		switch {
		case kind == "truncate", kind == "drop":
		case kind != "insert" && kind != "update" && kind != "delete":
			return usageError{fmt.Errorf("invalid --kind %q: use insert, update, delete, truncate or drop", kind)}
		case len(s.Touching) == 0:
			return usageError{fmt.Errorf("--kind %s requires --touching", kind)}
		}
	}
	for _, text := range splitCommas(s.xids) {
		wanted, err := target.Spec{XID: text}.Parse()
		if err != nil {
			return err
		} else if wanted.XID == nil {
			return usageError{errors.New("--xid is empty (is a variable not set?)")}
		}
		s.XIDs = append(s.XIDs, *wanted.XID)
	}
	s.touching, err = s.parseTables(s.Touching)
	return err
}

func splitCommas(values []string) (words []string) {
	for _, value := range values {
		for word := range strings.SplitSeq(value, ",") {
			words = append(words, strings.ToLower(strings.TrimSpace(word)))
		}
	}
	return words
}

func (s *selectionFlags) parseTables(texts []string) (tables []relation.Name, err error) {
	for _, text := range texts {
		table, err := relation.ParseName(text, s.Database)
		if err != nil {
			return nil, err
		}
		tables = append(tables, table)
	}
	return tables, nil
}

// withSet calls fn with the selected transactions, while garbage collection cannot reach them. XIDs are looked up on the
// given lineage, as by rowchange.Source.Find.
func (s *selectionFlags) withSet(cmd *cobra.Command, g *globals, targets *target.Resolver, source *rowchange.Source, lineage uint32,
	fn func(*rowchange.Set) error) error {
	ctx := cmd.Context()
	typed := slices.Clone(s.XIDs) // without those of episodes, which are unambiguous
	read := func(span rowout.Span) error {
		s.From, s.To = span.From, span.To
		touching, err := relation.ResolveAll(ctx, targets, pageapi.Position{Branch: span.Branch, LSN: span.To}, s.touching)
		if err != nil {
			return err
		}
		stop := showElapsed(g, "selecting transactions")
		set, err := plan.Select(ctx, source, rowchange.Selection{
			XIDs: s.XIDs, Branch: span.Branch, From: s.From, To: s.To, Touching: touching, Kinds: s.Kinds, Matching: s.Matching,
		})
		stop()
		if err != nil {
			return relation.WithCode(err)
		}
		if len(s.codes) > 0 {
			if err := s.pinEpisode(ctx, source.Pages, set); err != nil {
				return err
			}
		}
		if s.exactness() == changelist.Inexact {
			set.Notes = append(set.Notes, changelist.InexactNote)
		}
		notes, err := s.reusedXIDNotes(cmd, g, source.Pages, set, typed)
		if err != nil {
			return err
		}
		set.Notes = append(set.Notes, notes...)
		// A transaction may have written before the span in which it committed.
		return targets.WithHistory(ctx, pageapi.Position{Branch: set.Branch, LSN: set.Last().End}, func() error { return fn(set) })
	}
	if s.bySpan() {
		return targets.WithSpan(ctx, s.span.SpanSpec, read, nil)
	}
	for _, code := range s.codes {
		if err := s.addEpisode(ctx, source.Pages, lineage, code); err != nil {
			return err
		}
	}
	return read(rowout.Span{Branch: lineage})
}

func (s *selectionFlags) exactness() changelist.Exactness {
	if slices.ContainsFunc(s.codes, func(c changelist.Code) bool { return c.Exactness == changelist.Inexact }) {
		return changelist.Inexact
	}
	return changelist.Exact
}

// addEpisode adds the transactions of one --episode to those of --xid.
func (s *selectionFlags) addEpisode(ctx context.Context, pages *pageapi.Client, lineage uint32, code changelist.Code) error {
	_, now, err := pages.Catalogs(ctx, pageapi.Position{Branch: lineage})
	if err != nil {
		return err
	}
	if now.LSN < code.End() {
		return changelist.ErrOtherHistory
	}
	xids, err := code.XIDs(ctx, pages, now.Branch)
	s.XIDs = append(s.XIDs, xids...)
	return err
}

// pinEpisode gives the selection one code for the whole set: the transactions of each --episode and of --xid.
func (s *selectionFlags) pinEpisode(ctx context.Context, pages *pageapi.Client, set *rowchange.Set) error {
	for _, code := range s.codes {
		if !slices.ContainsFunc(set.Transactions, func(t *rowchange.Transaction) bool { return t.End == code.End() }) {
			return changelist.ErrOtherHistory // the IDs have wrapped around since
		}
	}
	if len(s.codes) == 1 && len(s.xids) == 0 {
		s.Episode = s.codes[0].String()
		return nil
	}
	all, err := changelist.SelectionOf(ctx, pages, set, s.exactness())
	if err != nil {
		return err
	}
	s.Episode, s.XIDs = all.Episode, all.XIDs
	return nil
}
