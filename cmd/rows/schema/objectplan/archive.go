package objectplan

import (
	"errors"
	"fmt"
	"strconv"
)

// This file parses the table of contents of pg_dump's output.

// entry is an item in the table of contents of a pg_dump archive.
type entry struct {
	id           int
	object       objectID // of noClass unless isObject
	kind         string   // such as TABLE or FK CONSTRAINT
	tag          string   // its name, as pg_restore lists it
	sql          string
	schema       string
	owner        string
	tablespace   string
	accessMethod string
	partitioned  bool  // known since PostgreSQL 17, which gave partitioned tables an access method
	postData     bool  // it runs after the rows are loaded
	dependencies []int // the IDs of other entries

	publicSchemaGrants string // they run once it has its owner; other objects' grants are entries of their own
}

// isObject is false for a comment, a grant and the like.
func (e *entry) isObject() bool { return e.object.class != noClass }

// Minor versions of the archive format, whose major version is 1.
const (
	archive14 = 14 // PostgreSQL 14 and 15
	archive16 = 15
	archive17 = 16
)

// Sections of an archive. An entry without a section belongs to that of the entry before it.
const (
	sectionNone     = 1
	sectionPostData = 4
)

// parseArchive reads the table of contents of an archive in pg_dump's custom format. pg_restore cannot serve for this:
// its list is ambiguous for names with blanks or line breaks, and its script does not delimit the entries.
func parseArchive(data []byte) ([]*entry, error) {
	const magic, customFormat = "PGDMP", 1
	r := &archiveReader{rest: data}
	if string(r.bytes(len(magic))) != magic {
		return nil, errors.New("the output of pg_dump is not an archive")
	}
	head := r.bytes(6) // the major, minor and revision numbers; the sizes of an integer and an offset; the format
	major, minor, offsetSize := head[0], head[1], int(head[4])
	r.intSize = int(head[3])
	knownVersion := major == 1 && minor >= archive14 && minor <= archive17
	if !knownVersion || r.intSize != 4 || head[5] != customFormat {
		return nil, fmt.Errorf("pg_dump wrote an archive of version %d.%d, which this release of Everpage cannot read", major, minor)
	}
	if minor >= archive16 { // the compression method
		r.bytes(1)
	} else {
		r.int()
	}
	for range 7 { // the time of the dump
		r.int()
	}
	r.skipTexts(3) // the database, and the versions of the server and of pg_dump

	var entries []*entry
	postData := false
	for count := r.int(); len(entries) < count && !r.damaged; {
		e := &entry{id: r.int()}
		r.int() // whether it has data
		e.object = objectID{r.text(), r.text(), wholeObject}
		e.tag, e.kind = r.text(), r.text()
		if section := r.int(); section != sectionNone {
			postData = section == sectionPostData
		}
		e.postData, e.sql = postData, r.text()
		r.skipTexts(2) // the DROP and COPY statements
		e.schema, e.tablespace, e.accessMethod = r.text(), r.text(), r.text()
		e.partitioned = minor >= archive17 && r.int() == 'p'
		e.owner = r.text()
		r.skipTexts(1) // WITH OIDS
		for text := r.text(); text != ""; text = r.text() {
			id, err := strconv.Atoi(text)
			r.damaged = r.damaged || err != nil
			e.dependencies = append(e.dependencies, id)
		}
		r.bytes(1 + offsetSize) // the position of its data
		entries = append(entries, e)
	}
	if r.damaged {
		return nil, errors.New("the archive that pg_dump wrote is incomplete or damaged")
	}
	return entries, nil
}

// archiveReader decodes the fields of an archive. After the end of its input it returns zeros and sets damaged, so that
// the caller checks only once.
type archiveReader struct {
	rest    []byte
	intSize int
	damaged bool
}

func (r *archiveReader) bytes(n int) []byte {
	if n > len(r.rest) {
		r.rest, r.damaged = nil, true
		return make([]byte, n)
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

// int reads a sign byte and a little-endian magnitude.
func (r *archiveReader) int() (n int) {
	b := r.bytes(1 + r.intSize)
	for i, digit := range b[1:] {
		n |= int(digit) << (8 * i)
	}
	if b[0] != 0 {
		return -n
	}
	return n
}

// text reads a string. A null string, whose length is negative, is empty.
func (r *archiveReader) text() string {
	n := r.int()
	if r.damaged = r.damaged || n > len(r.rest); r.damaged || n < 0 {
		return ""
	}
	return string(r.bytes(n))
}

func (r *archiveReader) skipTexts(n int) {
	for range n {
		r.text()
	}
}
