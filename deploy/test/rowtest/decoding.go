package rowtest

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// The output of test_decoding. It omits the NULL columns of old rows.
var (
	decodedChange = regexp.MustCompile(`(?s)^table (.+?): (INSERT|UPDATE|DELETE|TRUNCATE):(.*)$`)
	decodedColumn = regexp.MustCompile(`^ ("(?:[^"]|"")*"|\w+)\[[^:]+\]:('(?:[^']|'')*'|\S+)`)
)

// decode reads the logical slot and gives each commit its net change.
func decode(ctx context.Context, conn *pgconn.PgConn, commits []Commit) error {
	lines, err := query(ctx, conn, "select data from pg_logical_slot_get_changes('oracle', null, null)")
	if err != nil {
		return err
	}
	byXID := map[string][]change{}
	var net netChange
	for _, fields := range lines {
		line := string(fields[0])
		if strings.HasPrefix(line, "BEGIN ") {
			net = netChange{}
		} else if xid, ok := strings.CutPrefix(line, "COMMIT "); ok {
			byXID[xid] = net.result()
		} else if err := net.addLine(line); err != nil {
			return fmt.Errorf("logical decoding: %w: %.200s", err, line)
		}
	}
	for i, c := range commits {
		xid := strconv.Itoa(int(c.XID))
		changes := byXID[xid]
		commits[i].decoded = &changes
		delete(byXID, xid)
	}
	for xid, changes := range byXID {
		if len(changes) > 0 {
			return fmt.Errorf("transaction %s changed rows, but the workload did not record it", xid)
		}
	}
	return nil
}

// netChange reduces the changes of a transaction to one for each row, from its first version to its last.
type netChange struct {
	changes []change
	current map[string][]int // by table and row: the changes that end in it
}

func (n *netChange) addLine(line string) error {
	m := decodedChange.FindStringSubmatch(line)
	if m == nil {
		return fmt.Errorf("unknown line")
	}
	c, text := change{Table: m[1]}, m[3]
	switch m[2] {
	case "TRUNCATE": // has no rows; the comparison of clones covers the table
		return nil
	case "INSERT":
		c.New, text = parseRow(text, nil)
	case "DELETE":
		c.Old, text = parseRow(text, nil)
	case "UPDATE":
		c.Old, text = parseRow(strings.TrimPrefix(text, " old-key:"), nil)
		c.New, text = parseRow(strings.TrimPrefix(text, " new-tuple:"), c.Old)
	}
	if text != "" {
		return fmt.Errorf("cannot parse %.50q", text)
	}
	n.add(c)
	return nil
}

func (n *netChange) add(c change) {
	if n.current == nil {
		n.current = map[string][]int{}
	}
	i, key := len(n.changes), c.Table+c.Old.key()
	if earlier := n.current[key]; c.Old != nil && len(earlier) > 0 {
		i, n.current[key] = earlier[0], earlier[1:]
		n.changes[i].New = c.New
	} else {
		n.changes = append(n.changes, c)
	}
	if c.New != nil {
		key = c.Table + c.New.key()
		n.current[key] = append(n.current[key], i)
	}
}

func (n *netChange) result() []change {
	return slices.DeleteFunc(n.changes, func(c change) bool { return maps.Equal(c.Old, c.New) })
}

// parseRow parses the columns at the start of text and returns the rest. Unchanged TOAST values are taken from old.
func parseRow(text string, old row) (row, string) {
	r := row{}
	for {
		m := decodedColumn.FindStringSubmatch(text)
		if m == nil {
			return r, text
		}
		text = text[len(m[0]):]
		switch name := unquote(m[1], `"`); m[2] {
		case "null":
		case "unchanged-toast-datum":
			r[name] = old[name]
		case "true", "false":
			r[name] = m[2][:1]
		default:
			r[name] = unquote(m[2], "'")
		}
	}
}

func unquote(text, quote string) string {
	if !strings.HasPrefix(text, quote) {
		return text
	}
	return strings.ReplaceAll(text[1:len(text)-1], quote+quote, quote)
}
