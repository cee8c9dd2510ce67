package rowout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file converts names and values from a database's encoding to UTF-8, which all formats print.

// Decoder converts text from a database's encoding to UTF-8. PostgreSQL does the conversion, once for each distinct
// character, on a server that is only started when one is needed. A byte without an equivalent is written as \xNN.
type Decoder struct {
	convert func(encoding, character string) (text string, ok bool, err error)
	stop    func() error
	known   map[[2]string]string // by encoding and character
	escaped bool                 // a byte has been written as \xNN
}

// NewDecoder returns a Decoder. onServer runs its argument with the address of any server, such as a private clone.
// The caller closes the Decoder.
func NewDecoder(ctx context.Context, onServer func(func(*pgconn.Config) error) error) *Decoder {
	d := &Decoder{known: map[[2]string]string{}, stop: func() error { return nil }}
	var conn *pgconn.PgConn
	d.convert = func(encoding, character string) (text string, ok bool, err error) {
		if conn == nil {
			if conn, d.stop, err = holdConnection(ctx, onServer); err != nil {
				return "", false, fmt.Errorf("could not start a server to convert text from %s: %w", encoding, err)
			}
		}
		return convert(ctx, conn, encoding, character)
	}
	return d
}

// NewSessionDecoder returns a Decoder that uses a session outside of a transaction. It need not be closed.
func NewSessionDecoder(ctx context.Context, conn *pgconn.PgConn) *Decoder {
	return &Decoder{
		convert: func(encoding, character string) (string, bool, error) { return convert(ctx, conn, encoding, character) },
		stop:    func() error { return nil },
		known:   map[[2]string]string{},
	}
}

// convert returns a character in UTF-8, and whether it has an equivalent there.
func convert(ctx context.Context, conn *pgconn.PgConn, encoding, character string) (text string, ok bool, err error) {
	result := conn.ExecParams(ctx, "SELECT pg_catalog.convert($1, $2, 'UTF8')",
		[][]byte{[]byte(character), []byte(encoding)}, nil, []int16{1, 0}, []int16{1}).Read()
	// untranslatable_character, character_not_in_repertoire, and undefined_function for a missing conversion
	if e, ok := errors.AsType[*pgconn.PgError](result.Err); ok && slices.Contains([]string{"22P05", "22021", "42883"}, e.Code) {
		return "", false, nil
	}
	if result.Err != nil {
		return "", false, fmt.Errorf("could not convert text from %s: %w", encoding, result.Err)
	}
	return string(result.Rows[0][0]), true, nil
}

// holdConnection keeps a server and a connection to it until stop is called.
func holdConnection(ctx context.Context, onServer func(func(*pgconn.Config) error) error) (_ *pgconn.PgConn, stop func() error, _ error) {
	ready, release, done := make(chan *pgconn.PgConn), make(chan struct{}), make(chan error, 1)
	go func() {
		done <- onServer(func(config *pgconn.Config) error {
			conn, err := pgconn.ConnectConfig(ctx, config)
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			ready <- conn
			<-release
			return nil
		})
	}()
	select {
	case conn := <-ready:
		return conn, func() error { close(release); return <-done }, nil
	case err := <-done:
		return nil, func() error { return nil }, err
	}
}

// Close stops the server, if one was started.
func (d *Decoder) Close() error { return d.stop() }

// Notes tells the reader if bytes were escaped.
func (d *Decoder) Notes() []string {
	if !d.escaped {
		return nil
	}
	return []string{`some text has no equivalent in UTF-8; its bytes are written as \xNN`}
}

// Text converts a name or a value.
func (d *Decoder) Text(encoding, text string) (string, error) {
	b, err := d.bytes(encoding, []byte(text))
	return string(b), err
}

// Values appends the converted values to dst. NULL stays nil, and values that need no conversion are not copied.
func (d *Decoder) Values(dst [][]byte, encoding string, values [][]byte) ([][]byte, error) {
	for _, v := range values {
		v, err := d.bytes(encoding, v)
		if err != nil {
			return dst, err
		}
		dst = append(dst, v)
	}
	return dst, nil
}

func (d *Decoder) table(t *Table) (_ *Table, err error) {
	decode := func(text string) string {
		if err == nil {
			text, err = d.Text(t.Encoding, text)
		}
		return text
	}
	// The names of databases are shared by all of them, so they have no particular encoding.
	database, err := d.Text("", t.Database)
	out := &Table{Database: database, Name: decode(t.Name), Encoding: "UTF8", Columns: slices.Clone(t.Columns)}
	for i, c := range out.Columns {
		out.Columns[i].Name = decode(c.Name)
	}
	return out, err
}

// bytes converts text, and returns it uncopied if it is ASCII or already valid. Text that should be UTF-8 only has its
// invalid bytes escaped. Any other encoding is converted one character at a time.
func (d *Decoder) bytes(encoding string, text []byte) ([]byte, error) {
	unicode := isReadAsUTF8(encoding)
	if (unicode && utf8.Valid(text)) || !slices.ContainsFunc(text, func(b byte) bool { return b >= utf8.RuneSelf }) {
		return text, nil
	}
	out := make([]byte, 0, 2*len(text))
	for n := 0; len(text) > 0; text = text[n:] {
		switch {
		case text[0] < utf8.RuneSelf:
			out, n = append(out, text[0]), 1
		case unicode:
			if _, n = utf8.DecodeRune(text); n > 1 {
				out = append(out, text[:n]...)
			} else {
				out = append(out, d.escape(text[:1])...)
			}
		default:
			n = min(characterLength(encoding, text[0]), len(text))
			character, err := d.character(encoding, text[:n])
			if err != nil {
				return nil, err
			}
			out = append(out, character...)
		}
	}
	return out, nil
}

func (d *Decoder) character(encoding string, character []byte) (string, error) {
	key := [2]string{encoding, string(character)}
	if text, ok := d.known[key]; ok {
		return text, nil
	}
	text, ok, err := d.convert(encoding, key[1])
	if err != nil {
		return "", err
	}
	if !ok {
		text = d.escape(character)
	}
	d.known[key] = text
	return text, nil
}

func (d *Decoder) escape(character []byte) (text string) {
	d.escaped = true
	for _, b := range character {
		text += fmt.Sprintf(`\x%02x`, b)
	}
	return text
}

// characterLength is the length of a character outside ASCII, by its first byte. Apart from UTF8, the multibyte server
// encodings that convert to UTF-8 are variants of EUC.
func characterLength(encoding string, first byte) int {
	const shift2, shift3 = 0x8e, 0x8f
	switch encoding {
	case "EUC_CN", "EUC_JP", "EUC_JIS_2004", "EUC_KR", "EUC_TW":
	default:
		return 1
	}
	switch {
	case first == shift2 && encoding == "EUC_TW":
		return 4
	case first == shift3:
		return 3
	}
	return 2
}

// isReadAsUTF8 also holds for text without a known encoding, which is taken for UTF-8 as far as it is valid.
func isReadAsUTF8(encoding string) bool {
	return encoding == "UTF8" || encoding == "SQL_ASCII" || encoding == ""
}
