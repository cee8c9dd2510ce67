package rowout

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"pgregory.net/rapid"

	"everpage/deploy/test/randtest"
)

var orders = &Table{Database: "shop", Name: "public.orders", Encoding: "UTF8", Columns: []Column{{Name: "id", Key: true}, {Name: "note"}}}

// row makes values; "NULL" is nil.
func row(texts ...string) (values [][]byte) {
	for _, text := range texts {
		if text == "NULL" {
			values = append(values, nil)
		} else {
			values = append(values, []byte(text))
		}
	}
	return values
}

var sample = []Row{
	{Table: orders, Kind: Insert, New: row("-1", "=1+\"1\",\n\x1b[2J")},
	{Table: orders, Kind: Update, Old: row("2", "NULL"), New: row("2", "")},
	{Table: orders, Kind: Delete, Old: row("3", `\.`)},
}

var errNoServer = errors.New("no server")

func written(t *testing.T, o Options, rows ...Row) (*Writer, *strings.Builder) {
	t.Helper()
	out := &strings.Builder{}
	o.Decoder = NewDecoder(t.Context(), func(func(*pgconn.Config) error) error { return errNoServer })
	o.Messages = &strings.Builder{}
	w := NewWriter(out, o)
	for _, r := range rows {
		if err := w.Write(r); err != nil {
			t.Fatal(err)
		}
	}
	return w, out
}

func TestFormats(t *testing.T) {
	for _, c := range []struct {
		options Options
		want    string
	}{
		{Options{Format: Terminal, Limit: 2, Title: "Title"}, `Title

TABLE               INSERTED  UPDATED  DELETED
shop.public.orders  1         1        1

shop.public.orders
  insert  id=-1, note='=1+"1",\n\x1b[2J'
  update  id=2  note: NULL -> ''
(1 row not shown; use --limit, -o csv or -o json)

note: a\tnote
`},
		{Options{Format: JSON, Limit: 2, Head: json.RawMessage(`{"branch":1}`)}, `{
  "branch": 1,
  "rows": [
    {"database": "shop", "table": "public.orders", "kind": "insert", "new": {"id": "-1", "note": "=1+\"1\",\n\u001b[2J"}},
    {"database": "shop", "table": "public.orders", "kind": "update", "old": {"id": "2", "note": null}, "new": {"id": "2", "note": ""}}
  ],
  "omitted_rows": 1,
  "tables": [
    {
      "database": "shop",
      "table": "public.orders",
      "inserted": 1,
      "updated": 1,
      "deleted": 1
    }
  ],
  "events": [],
  "notes": [
    "a\tnote"
  ],
  "unreadable": []
}
`},
		{Options{Format: CSV, Limit: DefaultLimit, OneTable: true}, `database,table,kind,old.id,old.note,new.id,new.note
shop,public.orders,insert,,,-1,"=1+""1"",` + "\n\x1b" + `[2J"
shop,public.orders,update,2,,2,""
shop,public.orders,delete,3,"\.",,
`},
		{Options{Format: CSV, Limit: 2, ProtectFormulas: true}, `database,table,kind,row,column,old,new
shop,public.orders,insert,1,id,,-1
shop,public.orders,insert,1,note,,"'=1+""1"",` + "\n\x1b" + `[2J"
shop,public.orders,update,2,id,2,2
shop,public.orders,update,2,note,,""
`},
	} {
		w, out := written(t, c.options, sample...)
		if err := w.Finish(Summary{Notes: []string{"a\tnote"}}); err != nil || out.String() != c.want {
			t.Errorf("%s: error %v, output\n%s\nwant\n%s", c.options.Format, err, out, c.want)
		}
	}
}

func TestPartialOutputDoesNotLookComplete(t *testing.T) {
	cause := errors.New(`page "7" is damaged`)
	for _, rows := range [][]Row{nil, sample} {
		for format, complete := range map[Format]func(string) bool{
			Terminal: func(s string) bool { return s != "" },
			JSON:     func(s string) bool { return json.Valid([]byte(s)) },
			CSV:      func(s string) bool { _, err := csv.NewReader(strings.NewReader(s)).ReadAll(); return err == nil },
		} {
			w, out := written(t, Options{Format: format, Limit: DefaultLimit}, rows...)
			if err := w.Abort(cause); !errors.Is(err, cause) || complete(out.String()) {
				t.Errorf("%s: error %v, output\n%s", format, err, out)
			}
			w, out = written(t, Options{Format: format, Limit: DefaultLimit}, rows...)
			err := w.Finish(Summary{Unreadable: []Unreadable{{"shop", "public.cache", "it is unlogged"}}})
			if text := out.String(); err == nil || !strings.Contains(text, "it is unlogged") || strings.Contains(text, "No rows changed") {
				t.Errorf("%s with an unreadable table: error %v, output\n%s", format, err, out)
			}
		}
	}
}

func TestJSONHasTheExactText(t *testing.T) {
	randtest.Rapid(t)
	rapid.Check(t, func(t *rapid.T) {
		name, value := rapid.String().Draw(t, "name"), rapid.String().Draw(t, "value")
		text, err := Object{Names: []string{name}, Values: [][]byte{[]byte(value)}}.MarshalJSON()
		var got map[string]*string
		if err := errors.Join(err, json.Unmarshal(text, &got)); err != nil || got[name] == nil || *got[name] != value {
			t.Fatalf("%s: %v", text, err)
		}
	})
}

func TestTerminalValues(t *testing.T) {
	long := strings.Repeat("é", 100)
	for _, c := range [][2]string{
		{Value([]byte("NULL")), "'NULL'"},
		{Value([]byte("it's a\\n \u202e\u009b\xff")), `'it''s a\\n \u202e\u009b\xff'`},
		{Value([]byte(long)), "'" + long[:120] + "'..."},
		{Transition([]byte(long+"a"), []byte(long+"b")), "...'" + long[:30] + "a' -> ...'" + long[:30] + "b'"},
		{Transition([]byte(long), nil), "'" + long[:120] + "'... -> NULL"},
	} {
		if c[0] != c[1] {
			t.Errorf("got %s, want %s", c[0], c[1])
		}
	}
}

func TestDecoderNeedsAServerOnlyToConvert(t *testing.T) {
	d := NewDecoder(t.Context(), func(func(*pgconn.Config) error) error { return errNoServer })
	if text, err := d.Text("LATIN1", "plain"); text != "plain" || err != nil || d.Notes() != nil {
		t.Errorf("ASCII: %q, %v", text, err)
	}
	if text, err := d.Text("SQL_ASCII", "é\xe9"); text != `é\xe9` || err != nil || d.Notes() == nil {
		t.Errorf("SQL_ASCII: %q, %v", text, err)
	}
	if _, err := d.Text("LATIN1", "\xe9"); !errors.Is(err, errNoServer) {
		t.Errorf("LATIN1: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}
