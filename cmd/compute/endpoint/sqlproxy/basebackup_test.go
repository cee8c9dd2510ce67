package sqlproxy

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// history is a cluster with one table in PGDATA and one in a tablespace. Its pages bear their block.
type history struct{ major pg.Major }

const (
	tablespace = 16400
	at         = pg.LSN(0x2345678)
)

func (h history) Cluster(context.Context, pg.LSN) (*datadir.Cluster, error) {
	relMap := make([]byte, 512)
	binary.LittleEndian.PutUint32(relMap, 0x592717)
	return &datadir.Cluster{
		Control: pg.ControlFile{Major: h.major, SystemID: 42, WALSegmentSize: 1 << 20, WALLevel: pg.WALLevelReplica, MaxConnections: 100, MaxWorkerProcesses: 8, MaxWALSenders: 10,
			MaxPreparedXacts: 3, MaxLocksPerXact: 64, Copy: pg.CheckPoint{Timeline: 1, NextXID: 1000, NextOid: 20000, NextMulti: 1, OldestXID: 700, OldestMulti: 1}},
		Databases:   []datadir.Database{{Spc: pg.DefaultTablespace, DB: 5, Version: fmt.Appendf(nil, "%d\n", h.major)}},
		RelMaps:     []datadir.RelMap{{Spc: pg.GlobalTablespace, Data: relMap}, {Spc: pg.DefaultTablespace, DB: 5, Data: relMap}},
		Tablespaces: []datadir.Tablespace{{Oid: tablespace, Location: "/mnt/caf\xe9"}}, // as a LATIN1 database says it
		Files:       []datadir.ConfigFile{{Path: "caf\xe9.conf", Content: []byte("x")}},
	}, nil
}

func (h history) Relations(_ context.Context, _ pg.LSN, fn func(datadir.Relation) error) error {
	var errs []error
	for _, spc := range []pg.Oid{pg.DefaultTablespace, tablespace} {
		errs = append(errs, fn(datadir.Relation{Spc: spc, DB: 5, Rel: 16500, Blocks: 9}))
	}
	return errors.Join(errs...)
}

func (history) SLRUSegments(context.Context, pg.LSN, pg.SLRU) ([]datadir.SLRUSegment, error) {
	return nil, nil
}

func (history) Damaged(context.Context, pg.LSN, func(datadir.Damage) error) error { return nil }

func (history) ReadBlocks(_ context.Context, _ pg.RelFork, first pg.BlockNumber, _ pg.LSN, dst []byte) error {
	for i := 0; i < len(dst); i += pg.BlockSize {
		p := pg.Page(dst[i : i+pg.BlockSize])
		p.Init(0)
		binary.LittleEndian.PutUint32(p[100:], first+pg.BlockNumber(i/pg.BlockSize))
	}
	return nil
}

// serve answers clients for as long as the test runs. It returns their conninfo.
func serve(t *testing.T, major pg.Major) string {
	t.Helper()
	conninfo, _ := startProxy(t, only(fakeSource{
		now:    func(context.Context) (Moment, error) { return Moment{Branch: 1, LSN: at}, nil },
		rights: func(context.Context, Moment, pg.Oid) (*rights.State, error) { return oneRole("secret"), nil },
		hba:    noRules,
		backup: func(ctx context.Context, _ Moment) (*Backup, error) {
			tree, err := datadir.Plan(ctx, history{major}, datadir.Options{At: at, Timeline: 9, Reason: "a test", Now: time.Now(),
				TablespaceTarget: func(t datadir.Tablespace) (string, error) { return t.Location, nil }})
			if err != nil {
				return nil, err
			}
			return &Backup{Tree: tree, Start: tree.CheckPoint, System: System{ID: 42, Major: major, SegmentSize: 1 << 20,
				Timeline: 9, End: tree.WALEnd}, Release: func() {}}, nil
		},
	}))
	return conninfo + " password=secret replication=yes options='-c everpage.at=then'"
}

// copies takes a base backup and splits it as pg_basebackup does: 14 sends a copy for each tablespace and one for the manifest, later majors one copy with all of them in typed
// messages. The manifest comes last.
func copies(t *testing.T, conn *pgconn.PgConn, major pg.Major) (names []string, parts [][]byte) {
	t.Helper()
	command := "BASE_BACKUP LABEL 'x' PROGRESS FAST NOWAIT TABLESPACE_MAP MANIFEST 'yes' MANIFEST_CHECKSUMS 'CRC32C'"
	if major >= 15 {
		command = "BASE_BACKUP ( LABEL 'x',  PROGRESS,  CHECKPOINT 'fast',  WAIT 0,  TABLESPACE_MAP,  MANIFEST 'yes',  MANIFEST_CHECKSUMS 'CRC32C',  TARGET 'client')"
	}
	conn.Frontend().Send(&pgproto3.Query{String: command})
	if err := conn.Frontend().Flush(); err != nil {
		t.Fatal(err)
	}
	for {
		message, err := conn.ReceiveMessage(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		switch m := message.(type) {
		case *pgproto3.ErrorResponse:
			t.Fatal(m.Message)
		case *pgproto3.CopyOutResponse:
			if major < 15 {
				parts, names = append(parts, nil), append(names, "")
			}
		case *pgproto3.CopyData:
			data := m.Data
			if major >= 15 {
				switch kind := data[0]; kind {
				case 'n':
					name, _, _ := strings.Cut(string(data[1:]), "\x00")
					parts, names = append(parts, nil), append(names, name)
					continue
				case 'm':
					parts, names = append(parts, nil), append(names, "manifest")
					continue
				case 'd':
					data = data[1:]
				default:
					t.Fatalf("a message of type %q", kind)
				}
			}
			parts[len(parts)-1] = append(parts[len(parts)-1], data...)
		case *pgproto3.ReadyForQuery:
			return names, parts
		}
	}
}

// Clients of each major get what their own server would send them: each tablespace by itself, and a manifest that agrees with all files.
func TestBaseBackupProtocol(t *testing.T) {
	for major := pg.Major(14); major <= 19; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			conn, err := pgconn.Connect(t.Context(), serve(t, major))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(t.Context())
			names, parts := copies(t, conn, major)
			if len(parts) != 3 || major >= 15 && !slices.Equal(names, []string{"16400.tar", "base.tar", "manifest"}) {
				t.Fatalf("%d archives: %q", len(parts), names)
			}
			sums := map[string]uint32{}
			for i, below := range []string{fmt.Sprintf("pg_tblspc/%d", tablespace), ""} {
				r := tar.NewReader(io.MultiReader(bytes.NewReader(parts[i]), bytes.NewReader(make([]byte, 1024)))) // before 15 the client adds the end
				for {
					h, err := r.Next()
					if errors.Is(err, io.EOF) {
						break
					}
					if err != nil {
						t.Fatal(err)
					}
					sum := crc32.New(castagnoli)
					if _, err := io.Copy(sum, r); err != nil {
						t.Fatal(err)
					}
					if h.Typeflag == tar.TypeSymlink && h.Linkname != "/mnt/caf\xe9" {
						t.Errorf("a tablespace in %q", h.Linkname)
					}
					if h.Typeflag == tar.TypeReg {
						sums[path.Join(below, h.Name)] = sum.Sum32()
					}
				}
			}
			var manifest struct {
				Files []struct {
					Path, Checksum string
					Encoded        string `json:"Encoded-Path"`
				}
				Ranges []struct {
					Start string `json:"Start-LSN"`
				} `json:"WAL-Ranges"`
			}
			if err := json.Unmarshal(parts[2], &manifest); err != nil {
				t.Fatal(err)
			}
			for _, f := range manifest.Files {
				if name, err := hex.DecodeString(f.Encoded); err == nil {
					f.Path += string(name)
				}
				if want := fmt.Sprintf("%08x", binary.BigEndian.Uint32(binary.LittleEndian.AppendUint32(nil, sums[f.Path]))); f.Checksum != want {
					t.Errorf("%s: checksum %s in the manifest, the file has %s", f.Path, f.Checksum, want)
				}
				delete(sums, f.Path)
			}
			if len(sums) != 0 || len(manifest.Files) < 10 || len(manifest.Ranges) != 1 {
				t.Errorf("files that the manifest lacks: %v; it has %d, and WAL %+v", sums, len(manifest.Files), manifest.Ranges)
			}
			if strings.Contains(string(parts[2]), "System-Identifier") != (major >= 17) {
				t.Errorf("the manifest is of another major:\n%s", parts[2])
			}
		})
	}
}
