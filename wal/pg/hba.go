package pg

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// ExpandedHBA is the name under which Everpage stores a server's pg_hba.conf with all files that it refers to expanded.
// It exists only if the file has such references, or another name.
const ExpandedHBA = "pg_hba.expanded.conf"

// HBAToken is a word of pg_hba.conf.
type HBAToken struct {
	Text    string
	Quoted  bool // it begins with a quote, so it is no keyword, group or file
	Missing bool // it stands for the names in the file Text, which could not be read
}

// HBALine is a record of pg_hba.conf. Each field is a comma-separated list.
type HBALine struct {
	File    string
	Number  int
	Fields  [][]HBAToken
	Missing bool // it is an include directive whose file or directory could not be read
}

// HBAFiles reads the files of a pg_hba.conf. An error that wraps fs.ErrNotExist says that the file is known to be
// absent.
type HBAFiles interface {
	ReadFile(name string) ([]byte, error)
	// List returns the names of the files in a directory.
	List(dir string) ([]string, error)
}

const (
	maxHBADepth = 10     // CONF_FILE_MAX_DEPTH
	maxHBAFiles = 10_000 // bounds the work for files that refer to each other many times
)

// ReadHBA splits a pg_hba.conf into records as a server of the given major version does (tokenize_auth_file), and
// expands @files and include directives. References that cannot be read are marked as missing.
func ReadHBA(files HBAFiles, name string, major Major) ([]HBALine, error) {
	text, err := files.ReadFile(name)
	if err != nil {
		return nil, err
	}
	r := hbaReader{files: files, includes: major >= 16}
	return r.lines(name, string(text), 0)
}

type hbaReader struct {
	files    HBAFiles
	includes bool
	opened   int
}

func (r *hbaReader) lines(file, text string, depth int) (lines []HBALine, err error) {
	if r.opened++; depth > maxHBADepth || r.opened > maxHBAFiles {
		return nil, fmt.Errorf("could not open file %q: maximum nesting depth exceeded", file)
	}
	for _, record := range SplitHBA(text) {
		line := HBALine{File: file, Number: record.Number}
		line.Fields, err = r.fields(file, record.Fields, depth)
		if err != nil {
			return nil, err
		}
		expanded, err := r.expand(line, depth)
		if err != nil {
			return nil, err
		}
		lines = append(lines, expanded...)
	}
	return lines, nil
}

func besideFile(file, name string) string {
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(path.Dir(file), name)
}

// expand returns the records that a line stands for.
func (r *hbaReader) expand(line HBALine, depth int) (lines []HBALine, err error) {
	if len(line.Fields) == 0 {
		return nil, nil
	}
	directive := line.Fields[0][0].Text
	if !r.includes || len(line.Fields) != 2 || !slices.Contains([]string{"include", "include_if_exists", "include_dir"}, directive) {
		return []HBALine{line}, nil
	}
	missing := func(directive, name string) HBALine {
		return HBALine{line.File, line.Number, [][]HBAToken{{{Text: directive}}, {{Text: name, Quoted: true}}}, true}
	}
	target := besideFile(line.File, line.Fields[1][0].Text)
	names := []string{target}
	if directive == "include_dir" {
		all, err := r.files.List(target)
		if err != nil {
			return []HBALine{missing(directive, target)}, nil
		}
		names = nil
		for _, name := range slices.Sorted(slices.Values(all)) {
			if strings.HasSuffix(name, ".conf") && !strings.HasPrefix(name, ".") {
				names = append(names, path.Join(target, name))
			}
		}
	}
	for _, name := range names {
		text, err := r.files.ReadFile(name)
		switch {
		case errors.Is(err, fs.ErrNotExist) && directive == "include_if_exists":
		case err != nil:
			lines = append(lines, missing("include", name))
		default:
			more, err := r.lines(name, string(text), depth+1)
			if err != nil {
				return nil, err
			}
			lines = append(lines, more...)
		}
	}
	return lines, nil
}

// fields expands the @files of a record. As in PostgreSQL, a field that consists of an empty @file is no field at all.
func (r *hbaReader) fields(file string, record [][]HBAToken, depth int) (fields [][]HBAToken, err error) {
	for _, tokens := range record {
		var field []HBAToken
		for _, token := range tokens {
			if token.Quoted || len(token.Text) < 2 || token.Text[0] != '@' {
				field = append(field, token)
				continue
			}
			name := besideFile(file, token.Text[1:])
			text, err := r.files.ReadFile(name)
			if err != nil {
				field = append(field, HBAToken{Text: name, Missing: true})
				continue
			}
			lines, err := r.lines(name, string(text), depth+1)
			if err != nil {
				return nil, err
			}
			for _, line := range lines {
				if line.Missing {
					field = append(field, HBAToken{Text: name, Missing: true})
				} else {
					field = append(field, slices.Concat(line.Fields...)...)
				}
			}
		}
		if len(field) > 0 {
			fields = append(fields, field)
		}
	}
	return fields, nil
}

// HBARecord is a line of pg_hba.conf, or of a file with its syntax, together with the lines that continue it.
type HBARecord struct {
	Number int          // of its first line
	Text   string       // as it is in the file, with the line ends
	Fields [][]HBAToken // none for a comment or an empty line
}

// SplitHBA splits a file into records without expanding anything. Their texts add up to the file.
func SplitHBA(text string) (records []HBARecord) {
	lines := slices.Collect(strings.Lines(text))
	var joined strings.Builder
	first := 0
	for i, line := range lines {
		part, continued := strings.CutSuffix(strings.TrimRight(line, "\r\n"), `\`)
		joined.WriteString(part)
		if continued && i+1 < len(lines) {
			continue
		}
		records = append(records, HBARecord{Number: first + 1, Text: strings.Join(lines[first:i+1], ""), Fields: hbaFields(joined.String())})
		joined.Reset()
		first = i + 1
	}
	return records
}

func hbaFields(record string) (fields [][]HBAToken) {
	inList := false
	for {
		token, rest, found, comma := nextHBAToken(record)
		if !found {
			return fields
		}
		if !inList {
			fields = append(fields, nil)
		}
		last := len(fields) - 1
		fields[last] = append(fields[last], token)
		record = rest
		inList = comma
	}
}

// nextHBAToken reads one word. comma reports that the list goes on.
func nextHBAToken(s string) (token HBAToken, rest string, found, comma bool) {
	s = strings.TrimLeft(s, " \t\r,")
	token.Quoted = strings.HasPrefix(s, `"`)
	var text []byte
	inside := false
	i := 0
	for ; i < len(s) && (inside || !strings.ContainsRune(" \t\r,#", rune(s[i]))); i++ {
		switch {
		case s[i] != '"':
			text = append(text, s[i])
		case inside && i+1 < len(s) && s[i+1] == '"':
			text = append(text, '"')
			i++
		default:
			inside = !inside
		}
	}
	token.Text, rest = string(text), s[i:]
	if strings.HasPrefix(rest, "#") {
		rest = ""
	}
	return token, rest, i > 0, strings.HasPrefix(rest, ",")
}

// String formats a token so that it is read back the same.
func (t HBAToken) String() string {
	quote := func(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }
	switch {
	case t.Missing:
		return "@" + quote(t.Text)
	case t.Quoted:
		return quote(t.Text)
	case strings.ContainsAny(t.Text, " \t\r,#\"\\"):
		return t.Text[:1] + quote(t.Text[1:])
	}
	return t.Text
}

// String formats a record as one line.
func (l HBALine) String() string {
	fields := make([]string, len(l.Fields))
	for i, field := range l.Fields {
		tokens := make([]string, len(field))
		for j, token := range field {
			tokens[j] = token.String()
		}
		fields[i] = strings.Join(tokens, ",")
	}
	return strings.Join(fields, " ")
}
