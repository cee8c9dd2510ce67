package relation

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"everpage/cmd/internal/hint"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
)

// Name is a relation's name as the user wrote it. It has up to two readings, because a shell turns the printed
// shop.public."User" into shop.public.User, which psql would fold to lower case. Resolve chooses between them.
type Name struct {
	text    string
	sql     pgcatalog.RelName // as psql reads it
	notSQL  error             // why psql would not read it
	literal pgcatalog.RelName // as if each part were in double quotes
}

var (
	// namePart matches what stands between the dots of a name.
	namePart = regexp.MustCompile(`(?:"[^"]*")+|[^."]+`)
	// timeOfDay matches what a time without quotes leaves behind as an argument.
	timeOfDay = regexp.MustCompile(`^\d\d?:\d\d`)
)

// ParseName reads a name without asking the cluster. database is the value of --database, and may be empty.
func ParseName(text, database string) (Name, error) {
	n := Name{text: strings.TrimSpace(text)}
	if isPath(n.text) {
		return n, pageapi.Errorf(pageapi.Invalid, "%s is a file path; specify a name, as in psql", text)
	}
	if timeOfDay.MatchString(n.text) {
		return n, pageapi.Errorf(pageapi.Invalid, "invalid name %s: put a time that contains spaces in quotes", text)
	}
	n.sql, n.notSQL = parseSQL(n.text, database)
	if n.notSQL != nil && hasStrayQuote(n.text) {
		return n, n.notSQL
	}
	literal, err := parseSQL(namePart.ReplaceAllStringFunc(n.text, quotePart), database)
	if err != nil {
		n.literal = n.sql
		return n, n.notSQL
	}
	n.literal = literal
	return n, nil
}

// hasStrayQuote reports whether a double quote is not closed, or encloses only a piece of a part.
func hasStrayQuote(text string) bool {
	return strings.Contains(text, `"`) && strings.Join(namePart.FindAllString(text, -1), ".") != text
}

func quotePart(part string) string {
	if strings.HasPrefix(part, `"`) {
		return part
	}
	return `"` + part + `"`
}

// parseSQL reads a name as psql does, and adds the database.
func parseSQL(text, database string) (pgcatalog.RelName, error) {
	name, err := pgcatalog.ParseRelName(text)
	if err != nil {
		return name, pageapi.Errorf(pageapi.Invalid, "%w; in a shell, put single quotes around the double ones", err)
	}
	if name.Database == "" {
		name.Database = database
	}
	if database != "" && name.Database != database {
		return pgcatalog.RelName{}, pageapi.Errorf(pageapi.Invalid, "%s is in database %s, but --database specifies %s", text, name.Database, database)
	}
	return name, nil
}

// String returns the name as it was written.
func (n Name) String() string { return n.text }

// Resolve returns the reading that was meant, judging by the history up to a position. psql's reading has precedence:
//
//   - No relation ever had the literal name: it is psql's reading, whose absence the caller reports.
//   - Only the literal name was ever used: nothing else can be meant.
//   - Both were used: it is psql's reading, and a warning says how to write the other.
//
// If the history of the catalogs cannot be read, psql's reading stands.
func (n Name) Resolve(ctx context.Context, targets *target.Resolver, at pageapi.Position) (pgcatalog.RelName, error) {
	if n.literal == n.sql {
		return n.sql, nil
	}
	literalUsed, err := wasUsed(ctx, targets, at, n.literal)
	if n.notSQL != nil {
		if err == nil && !literalUsed {
			err = fmt.Errorf("no relation is named %s: %w", n.literal, n.notSQL)
		}
		return n.literal, err
	}
	if err != nil {
		return n.sql, nil
	}
	if !literalUsed {
		n.noteIfUndecided(ctx, targets, at)
		return n.sql, nil
	}
	sqlUsed, err := wasUsed(ctx, targets, at, n.sql)
	if err == nil && !sqlUsed {
		return n.literal, nil
	}
	fmt.Fprintln(targets.Messages, "warning:", n.foldingAdvice())
	return n.sql, nil
}

// noteIfUndecided says how to write the literal name if the history shows neither reading of a name that is not ASCII.
// A database with another encoding than UTF-8 may still have either, since only a server can convert the name.
func (n Name) noteIfUndecided(ctx context.Context, targets *target.Resolver, at pageapi.Position) {
	if utf8.RuneCountInString(n.text) == len(n.text) {
		return
	}
	sqlUsed, err := wasUsed(ctx, targets, at, n.sql)
	if err == nil && !sqlUsed {
		fmt.Fprintln(targets.Messages, "note:", n.foldingAdvice())
	}
}

func (n Name) foldingAdvice() string {
	return fmt.Sprintf("%s is read as %s, as in psql; if you mean %s, write %s", n, n.sql, n.literal, hint.QuoteName(n.literal.String()))
}

// ResolveAll is Resolve for several names.
func ResolveAll(ctx context.Context, targets *target.Resolver, at pageapi.Position, names []Name) ([]pgcatalog.RelName, error) {
	var all []pgcatalog.RelName
	for _, name := range names {
		resolved, err := name.Resolve(ctx, targets, at)
		if err != nil {
			return nil, err
		}
		all = append(all, resolved)
	}
	return all, nil
}

// wasUsed reports whether a relation had a name at a position, or earlier in the retained history.
func wasUsed(ctx context.Context, targets *target.Resolver, at pageapi.Position, name pgcatalog.RelName) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, targets.Timeout)
	defer cancel()
	names, at, err := NamesAt(ctx, targets.Client, at)
	if err != nil {
		return false, err
	}
	_, err = names.Lookup(ctx, name)
	if err == nil || errors.Is(err, pgcatalog.ErrAmbiguous) {
		return true, nil
	}
	if !errors.Is(err, pgcatalog.ErrNoRelation) {
		return false, err
	}
	lives, err := pgcatalog.Find(ctx, datadir.CatalogHistory(targets.Client.Past(at.Branch)), at.LSN, name)
	return len(lives) > 0, err
}
