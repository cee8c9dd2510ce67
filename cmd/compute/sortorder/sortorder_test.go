package sortorder

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestStoredTrialsKeepTheirMeaning(t *testing.T) {
	const released, digest = 181, "a8909c08a85a9966"
	sum := sha256.Sum256([]byte(strings.Join(words[:released], "\n")))
	if got := fmt.Sprintf("%x", sum[:8]); got != digest {
		t.Errorf("the words have changed: their digest is %s", got)
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(words)))
	if len(distinct) != len(words) || len(words) > 256 {
		t.Errorf("%d words, of which %d are distinct", len(words), len(distinct))
	}
}

func TestVerdicts(t *testing.T) {
	locale := Locale{Provider: libc, Name: "en_US.UTF-8"}
	local := Sample{Locale: locale, Version: "2.36", Order: []byte{0, 1, 2, 3}}
	trial := func(timeline pg.TimelineID, version string, order ...byte) Trial {
		sample := Sample{Locale: Locale{Provider: libc, Name: "en_US.utf8"}, Version: version, Order: order}
		return Decode(Trial{Timeline: timeline, Samples: []Sample{sample}}.Encode())
	}
	same, musl := trial(2, "2.36", 0, 1, 2, 3), trial(1, "", 1, 3, 0, 2)
	for _, c := range []struct {
		name     string
		record   Record
		version  string
		borrowed bool
		want     Verdict
	}{
		{"no trial, same version", Record{}, "2.36", false, NoDifference},
		{"no trial, other version", Record{}, "2.41", false, VersionsDiffer},
		{"no trial, musl", Record{}, "", false, VersionsDiffer},
		{"no trial on 14", Record{}, "2.36", true, CannotTell},
		{"musl", Record{Source: musl}, "", false, OrderDiffers},
		{"same version, other order", Record{Source: trial(1, "2.36", 1, 0)}, "2.36", false, OrderDiffers},
		{"other words", Record{Source: trial(1, "2.36", 255, 1, 3)}, "2.36", false, NoDifference},
		{"upgraded library", Record{Source: trial(1, "2.41", 0, 1)}, "2.36", false, VersionsDiffer},
		{"indexes older than the library", Record{Source: same}, "2.31", false, VersionsDiffer},
		{"moved from musl", Record{Source: same}, "", false, NoDifference},
		{"moved on 14", Record{Source: same}, "2.31", true, NoDifference},
		{"stamped", Record{musl, Stamp{Trial: same}}, "2.41", false, NoDifference},
		{"stamped while closed", Record{musl, Stamp{same, []string{"shop"}}}, "", false, OrderDiffers},
		{"stamped, then attached", Record{trial(3, "", 1, 0), Stamp{Trial: same}}, "", false, OrderDiffers},
	} {
		f := c.record.judge(Collation{Database: "shop", Locale: locale, Version: c.version, Borrowed: c.borrowed}, local)
		if f.Verdict != c.want || (f.Reason == "") != (c.want == NoDifference) {
			t.Errorf("%s: %s (%s), want: %s", c.name, f.Verdict, f.Reason, c.want)
		}
	}
}

func TestChangesOutlastLaterTrials(t *testing.T) {
	locale := Locale{Provider: libc, Name: "en_US.UTF-8"}
	var stored Trial
	for i, step := range []struct {
		order          []byte // nil: the locale is not tried
		lastFile, want pg.Oid
	}{
		{[]byte{0, 1}, 10, 0},
		{nil, 20, 0},
		{[]byte{1, 0}, 30, 30},
		{nil, 40, 30},
		{[]byte{1, 0}, 50, 30},
		{[]byte{0, 1}, 60, 60},
	} {
		var trial Trial
		trial.add(Sample{Locale: locale, Order: step.order})
		stored = Decode(trial.After(stored, step.lastFile).Encode())
		for file := pg.Oid(1); file < 70; file++ {
			f := Record{Source: stored}.OnIndex(Finding{Collation: Collation{Locale: locale}}, file)
			if f.Verdict.Differs() != (file <= step.want) {
				t.Fatalf("after trial %d, file %d: %s", i, file, f.Verdict)
			}
		}
	}
}

func TestMissingLocaleIsNoProof(t *testing.T) {
	machine := Machine{Installation: func(context.Context) (Installation, error) { return Installation{}, errors.New("none") }}
	source := Trial{Samples: []Sample{{Locale: Locale{Provider: libc, Name: "xx_XX.UTF-8"}, Order: []byte{0, 1}, Used: true}}}
	if list := machine.Compare(t.Context(), source); list.Verdict() != CannotTell {
		t.Error(list.Summary())
	}
}

// A kept sample spares the scratch cluster, but only for the same locale and the same programs.
func TestCacheEndsWithAnUpgrade(t *testing.T) {
	installation := Installation{Bin: t.TempDir()} // without initdb
	server := filepath.Join(installation.Bin, "postgres")
	program, err := os.ReadFile("/bin/true")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(server, program, 0o700); err != nil {
		t.Fatal(err)
	}
	machine := Machine{Cache: t.TempDir(), Installation: func(context.Context) (Installation, error) { return installation, nil }}
	answers := func(name string) bool {
		_, err := machine.prober().sample(t.Context(), Locale{Provider: icu, Name: name})
		return err == nil
	}
	machine.cacheFileOf(t.Context(), installation, Locale{Provider: icu, Name: "de"}).store(Sample{Order: make([]byte, len(words))})
	if !answers("de") || answers("da") {
		t.Error("the cache must answer for its own locale, and for no other")
	}
	if err := os.Chtimes(server, time.Time{}, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if answers("de") {
		t.Error("the cache answers for another server")
	}
}

// On every major version and in other encodings, this machine agrees with a server that runs on it, but not with the
// opposite order.
func TestMachineAgreesWithItsServers_Slow(t *testing.T) {
	for major := pg.MajorFirst; major <= pg.MajorLast; major++ {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			s := pgtest.New(t, pgtest.Config{Major: int(major)})
			s.MustSQL(t, "postgres", "create database libc template template0 locale 'C.UTF-8'",
				"create database latin template template0 encoding 'LATIN1'", "create database ascii template template0 encoding 'SQL_ASCII'")
			used := map[string]int{"postgres": 1, "libc": 1, "latin": 0, "ascii": 0}
			if s.MustSQL(t, "postgres", "select bool_or(collprovider = 'i' and collname <> 'unicode') from pg_collation")[0][0] == "t" { // some builds lack ICU
				s.MustSQL(t, "postgres", `create collation "it's" (provider = icu, locale = 'und-u-ks-level2', deterministic = false)`, `create table t (a text collate "it's" unique)`)
				s.MustSQL(t, "latin", `create table t (a text collate "da-x-icu" unique)`)
				used["postgres"], used["latin"] = 2, 1
			}
			if major >= 17 {
				s.MustSQL(t, "postgres", "create database builtin template template0 locale_provider builtin builtin_locale 'C.UTF-8'",
					"create database ruled template template0 locale_provider icu icu_locale 'en' icu_rules '&b < a'")
				used["builtin"], used["ruled"] = 1, 2
			}
			local := Machine{Installation: func(ctx context.Context) (Installation, error) { return installationOf(ctx, s) }}.prober()
			defer local.close()
			for database, want := range used {
				samples := usedSamples(t, s, database)
				if len(samples) != want {
					t.Errorf("database %s has tried %+v, want %d locales", database, samples, want)
				}
				for _, sample := range samples {
					record := Record{Source: Trial{Samples: []Sample{sample}}}
					for _, verdict := range []Verdict{NoDifference, OrderDiffers} {
						f := local.judge(t.Context(), record, Collation{Locale: sample.Locale, Version: sample.Version})
						if f.Verdict != verdict {
							t.Errorf("database %s, %s: %s: %s", database, sample.Locale, f.Verdict, f.Reason)
						}
						slices.Reverse(sample.Order)
					}
				}
			}
		})
	}
}

func installationOf(ctx context.Context, s *pgtest.Server) (Installation, error) {
	bin, err := pgtest.Fetch(ctx, s.Major())
	if err != nil {
		return Installation{}, err
	}
	var data syscall.Stat_t
	if err := syscall.Stat(s.DataDir(), &data); err != nil {
		return Installation{}, err
	}
	return Installation{Bin: bin, Account: &syscall.Credential{Uid: data.Uid, Gid: data.Gid, NoSetGroups: true}}, nil
}

func usedSamples(t *testing.T, s *pgtest.Server, database string) []Sample {
	t.Helper()
	conn, err := s.Conn(t.Context(), database)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	server := On(conn.PgConn(), pg.Major(s.Major()))
	candidates, err := server.Candidates(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	trial, err := server.Try(t.Context(), candidates)
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(trial.Samples, func(s Sample) bool { return !s.Used })
}
