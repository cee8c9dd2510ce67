package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"everpage/backup/store"
	"everpage/deploy/s3test"
)

// encryption measures what keys of the object store cost: the first backup of a database and a node made of it, with and without them, in turns.
func (b *bench) encryption(ctx context.Context) (err error) {
	x := &backupBench{b: b, dir: filepath.Join(b.work, "encryption")}
	defer os.RemoveAll(x.dir)
	defer func() { err = errors.Join(err, x.close()) }()
	if err := os.MkdirAll(x.dir, 0o755); err != nil {
		return err
	}
	keys := filepath.Join(x.dir, "keys")
	if err := store.AddKey(keys, "bench"); err != nil {
		return err
	}
	if x.s3, err = s3test.Start(ctx, filepath.Join(x.dir, "s3")); err != nil {
		return err
	}
	if err := x.s3.Bucket("bench"); err != nil {
		return err
	}
	sized := *b
	sized.nodeScale = b.storeScale
	if x.s, x.peer, err = sized.primary(ctx, filepath.Join(x.dir, "primary"), ""); err != nil {
		return err
	}
	if x.size, err = databaseSize(ctx, x.s); err != nil {
		return err
	}
	var up, back [2][]float64 // without keys and with them
	for round := range 2 * b.runs {
		with := round % 2
		args := []string{"--store", x.s3.URL("bench", fmt.Sprintf("turn%d", round))}
		if with == 1 {
			args = append(args, "--store-key-file", keys)
		}
		uploaded, restored, err := x.turn(ctx, args)
		if err != nil {
			return err
		}
		up[with], back[with] = append(up[with], x.size/1e6/uploaded), append(back[with], x.size/1e6/restored)
	}
	note := fmt.Sprintf("a database of %.0f MB and an S3 server on the same machine; encrypted and plain runs alternate", x.size/1e6)
	for _, m := range []struct {
		what string
		of   [2][]float64
	}{{"first backup, encrypted", up}, {"recovery of a node from the object store, encrypted", back}} {
		with, without := of("encrypted", "MB/s", m.of[1]...), of("plain", "MB/s", m.of[0]...)
		b.report.add(m.what, "", true, with.Median/without.Median, note, with, without)
	}
	return nil
}

// turn backs the database up and makes a node of that. It returns how many seconds each took.
func (x *backupBench) turn(ctx context.Context, args []string) (uploaded, restored float64, err error) {
	settle()
	if err := x.run(ctx, args...); err != nil {
		return 0, 0, err
	}
	if err := x.must(ctx, "attach", x.s.URI("postgres"), "--wait", "--quiet"); err != nil {
		return 0, 0, err
	}
	began := time.Now()
	if err := x.must(ctx, "backup", "now"); err != nil {
		return 0, 0, err
	}
	uploaded = time.Since(began).Seconds()
	if err := x.lost(); err != nil {
		return 0, 0, err
	}
	settle()
	if restored, err = x.recover(ctx, args...); err != nil {
		return 0, 0, err
	}
	return uploaded, restored, errors.Join(x.must(ctx, "detach"), x.lost())
}
