package rowchange

import (
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
)

// This file converts a table's name to the encoding of its database. Catalog pages have names as bytes of that encoding.

// Spell returns a table name that the user typed in UTF-8 as the catalogs have it at a position.
func (s *Source) Spell(ctx context.Context, name pgcatalog.RelName, at pageapi.Position) (pgcatalog.RelName, error) {
	m, err := s.moment(ctx, at.Branch, at.LSN)
	if err != nil {
		return name, err
	}
	return s.encodeName(ctx, name, m)
}

// encodeName returns a name that the user typed in UTF-8 as the catalogs have it at one of the moments. Only a name outside
// ASCII that is not found as it is needs a clone, which converts it to the encodings of the databases.
func (s *Source) encodeName(ctx context.Context, name pgcatalog.RelName, moments ...*pageread.Moment) (pgcatalog.RelName, error) {
	if text := name.Schema + name.Relation; !utf8.ValidString(text) || utf8.RuneCountInString(text) == len(text) {
		return name, nil
	}
	if _, err := lookup(ctx, name, moments...); !errors.Is(err, pgcatalog.ErrNoRelation) {
		return name, nil
	}
	last := moments[len(moments)-1]
	names, err := last.Names(ctx)
	if err != nil {
		return name, err
	}
	byDatabase, err := names.Encodings(ctx)
	if err != nil {
		return name, err
	}
	encodings := slices.DeleteFunc(slices.Compact(slices.Sorted(maps.Values(byDatabase))), func(e string) bool { return e == "UTF8" || e == "SQL_ASCII" })
	if len(encodings) == 0 {
		return name, nil
	}
	err = s.Clone(ctx, last.At, func(config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		for _, encoding := range encodings {
			rows, err := session.Query(ctx, conn, "SELECT encode(convert(decode(part, 'hex'), 'UTF8', $3), 'hex') FROM unnest(ARRAY[$1::text, $2::text]) part",
				hex.EncodeToString([]byte(name.Schema)), hex.EncodeToString([]byte(name.Relation)), encoding)
			if _, refused := errors.AsType[*pgconn.PgError](err); refused { // the encoding lacks a character
				continue
			} else if err != nil {
				return err
			}
			schema, _ := hex.DecodeString(rows[0][0])
			relation, _ := hex.DecodeString(rows[1][0])
			converted := pgcatalog.RelName{Database: name.Database, Schema: string(schema), Relation: string(relation)}
			if ids, err := lookup(ctx, converted, moments...); err == nil && byDatabase[ids[0].db] == encoding {
				name = converted
				break
			}
		}
		return nil
	})
	return name, err
}
