package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// newest holds redo against the newest release of every major that the package sources offer today. It is told what no server before had, which need not be
// wrong; an error says that redo is wrong or refuses a record.
func newest(ctx context.Context, args []string, out io.Writer) error {
	f := flag.NewFlagSet("coverage newest", flag.ContinueOnError)
	only := f.String("majors", "", "PostgreSQL majors; empty: all that are offered")
	inventoryFile := f.String("forms", formsFile, "file with the forms of records that are known")
	dir := f.String("dir", "", "where corpora are made and removed; one that fails is kept. Empty: a temporary directory")
	if err := f.Parse(args); err != nil {
		return err
	}
	known, err := readInventory(*inventoryFile)
	if err != nil {
		return err
	}
	releases, err := offered(ctx, *only)
	if err != nil {
		return err
	}
	if *dir == "" {
		if *dir, err = os.MkdirTemp("", "everpage-newest-"); err != nil {
			return err
		}
		defer os.Remove(*dir) // empty unless a run went wrong
	}
	var wrong []string
	for _, r := range releases {
		if _, err := postgres.FetchOffered(ctx, r.String()); err != nil {
			return err
		}
		seen, verdict, err := r.try(ctx, filepath.Join(*dir, r.String()))
		if ctx.Err() != nil {
			return errors.Join(context.Cause(ctx), os.RemoveAll(filepath.Join(*dir, r.String())))
		}
		if err != nil {
			wrong = append(wrong, r.String())
			verdict = fmt.Sprintf("WRONG: %v", err)
		}
		fmt.Fprintf(out, "PostgreSQL %s: %s\n", r, verdict)
		for _, form := range known.fresh(r.major, seen) {
			fmt.Fprintf(out, "  new: %s\n", form)
		}
		if err == nil { // it is told once
			known.add(r.major, seen)
			if err := known.write(*inventoryFile); err != nil {
				return err
			}
		}
	}
	if len(wrong) > 0 {
		return fmt.Errorf("redo is wrong or refuses records of PostgreSQL %s", strings.Join(wrong, ", "))
	}
	fmt.Fprintln(out, "redo is right on all of them that Everpage supports")
	return nil
}

type release struct{ major, minor int }

func (r release) String() string { return fmt.Sprintf("%d.%d", r.major, r.minor) }

// offered are the newest releases of the majors from the oldest on that Everpage supports.
func offered(ctx context.Context, only string) (releases []release, err error) {
	var majors []int
	if only != "" {
		if majors, err = parseMajors(only); err != nil {
			return nil, err
		}
	}
	names, err := postgres.Offered(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		var r release
		major, minor, _ := strings.Cut(name, ".")
		if r.major, err = strconv.Atoi(major); err == nil {
			r.minor, err = strconv.Atoi(minor)
		}
		if err != nil {
			return nil, fmt.Errorf("release %q: %w", name, err)
		}
		if r.major >= postgres.Oldest && (majors == nil || slices.Contains(majors, r.major)) {
			releases = append(releases, r)
		}
	}
	return releases, nil
}

// try makes the run of a release that its minor's number names, so that another release has other settings.
func (r release) try(ctx context.Context, dir string) (seen forms, verdict string, err error) {
	if !slices.Contains(pg.Majors(), pg.Major(r.major)) {
		seen, err = r.look(ctx)
		return seen, "Everpage does not support this major yet", err
	}
	p := plan(r.major, r.minor)
	p.Release, p.wraps = r.String(), false
	start := time.Now()
	e, seen, err := p.execute(ctx, dir, func(string) {})
	if err != nil {
		return seen, "", fmt.Errorf("%s: %w", p.settings(), err)
	}
	return seen, fmt.Sprintf("right: %d records, %d pages with images, %d in %d directories, 0 mismatches, %.0f s", e.Records, e.Compared, e.Final, e.Stops,
		time.Since(start).Seconds()), nil
}

// look starts a server of a major whose WAL can't be read yet.
func (r release) look(ctx context.Context) (seen forms, err error) {
	s, err := pgtest.Start(ctx, pgtest.Config{Major: r.major, Release: r.String()})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	return serverForms(ctx, s)
}
