package stream

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// LocalOptions is a custom setting with which a server declares that its command line applies to its machine alone. The
// settings there are then not reported, so no restore inherits them.
const LocalOptions = "everpage.local_options"

// serverSettings is what a role can find out about a server's settings. Names are in lower case.
type serverSettings struct {
	rows    map[string]settingRow
	written map[string]pg.ReportedSetting // the last line of each name in the files; nil if the role may not ask
	inForce []pg.ReportedSetting          // server-wide settings; the origin is empty if the role may not see it

	hasLocalOptions bool
}

// settingRow is a row of pg_settings.
type settingRow struct {
	value, source, file string
	pendingRestart      bool
}

var errShortRow = errors.New("the server returned a setting without a value")

// settingsInForce finds the server-wide settings. pg_settings alone is not enough: it lacks custom settings, and shows
// the values of this session's role and database in place of the server's.
func (r *fileReader) settingsInForce(ctx context.Context) (*serverSettings, error) {
	s := &serverSettings{rows: map[string]settingRow{}}
	// current_setting adds the unit, but for some settings it shows the state of the session or of another setting.
	rows, err := r.c.rows(ctx, `SELECT name, CASE WHEN unit IS NULL OR name ~ '^tcp_' THEN reset_val ELSE current_setting(name) END, source, sourcefile, pending_restart
		FROM pg_settings WHERE context <> 'internal' OR name = 'data_checksums'`)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		if len(row) != 5 {
			return nil, errShortRow
		}
		s.rows[pg.SettingName(string(row[0]))] = settingRow{string(row[1]), string(row[2]), string(row[3]), string(row[4]) == "t"}
	}
	// Not before now, since it hides where the setting came from. quoteLiteral needs it.
	if _, err := r.c.rows(ctx, "SET standard_conforming_strings = on"); err != nil {
		return nil, err
	}
	if s.written, err = r.writtenSettings(ctx); err != nil {
		return nil, err
	}
	if rows, err = r.c.rows(ctx, "SELECT 1 WHERE current_setting('"+LocalOptions+"', true) = 'on'"); err != nil {
		return nil, err
	}
	s.hasLocalOptions = len(rows) > 0
	for name, row := range s.rows {
		switch row.source {
		case "configuration file":
			s.add(name, row.value, row.file)
		case "command line":
			s.addArgument(name, row.value)
		case "environment variable":
			if name != "max_stack_depth" { // derived from the limits of the process
				s.add(name, row.value, pg.FromEnvironment)
			}
		case "global", "database", "user", "database user", "client", "session":
			s.addWritten(name)
		}
	}
	if err := r.addCustom(ctx, s); err != nil {
		return nil, err
	}
	slices.SortFunc(s.inForce, func(a, b pg.ReportedSetting) int {
		return cmp.Or(cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Name, b.Name))
	})
	return s, nil
}

func (s *serverSettings) add(name, value, origin string) {
	if !slices.Contains(ownPlace, name) {
		s.inForce = append(s.inForce, pg.ReportedSetting{Name: name, Value: value, Origin: origin})
	}
}

// addWritten adds the value that a setting has in the files, if any.
func (s *serverSettings) addWritten(name string) {
	if w, ok := s.written[name]; ok {
		s.add(name, w.Value, w.Origin)
	}
}

// addArgument adds a setting of the command line.
func (s *serverSettings) addArgument(name, value string) {
	if s.hasLocalOptions {
		s.addWritten(name)
	} else {
		s.add(name, value, pg.FromCommandLine)
	}
}

// writtenSettings reads pg_file_settings, which shows the files as they are now, loaded or not.
func (r *fileReader) writtenSettings(ctx context.Context) (map[string]pg.ReportedSetting, error) {
	if !r.may.fileSettings {
		return nil, nil
	}
	rows, err := r.c.rows(ctx, "SELECT name, setting, sourcefile FROM pg_file_settings WHERE name IS NOT NULL ORDER BY seqno")
	if err != nil {
		return nil, err
	}
	written := map[string]pg.ReportedSetting{}
	for _, row := range rows {
		if len(row) != 3 {
			return nil, errShortRow
		}
		name := pg.SettingName(string(row[0]))
		written[name] = pg.ReportedSetting{Name: name, Value: string(row[1]), Origin: string(row[2])}
	}
	return written, nil
}

// addCustom adds settings such as app.tenant, which no view lists: each must be asked for by its name.
func (r *fileReader) addCustom(ctx context.Context, s *serverSettings) error {
	arguments, err := r.customArguments(ctx)
	if err != nil {
		return err
	}
	names := slices.DeleteFunc(slices.Concat(r.knownNames(), slices.Collect(maps.Keys(s.written)), arguments), func(name string) bool {
		_, listed := s.rows[name]
		return listed || !strings.Contains(name, ".")
	})
	slices.Sort(names)
	if names, err = r.withoutSuperuserOnly(ctx, slices.Compact(names)); err != nil {
		return err
	}
	rows, err := r.customValues(ctx, names)
	if err != nil {
		return err
	}
	for _, row := range rows {
		if len(row) != 3 {
			return errShortRow
		}
		name, value, hidden := string(row[0]), string(row[1]), string(row[2]) == "t"
		w, written := s.written[name]
		switch {
		case hidden && written:
			s.add(name, w.Value, w.Origin)
		case hidden, row[1] == nil:
		case slices.Contains(arguments, name):
			s.addArgument(name, value)
		case value != "" || (written && w.Value == ""): // one that was removed, or is not loaded yet, is empty too
			s.add(name, value, w.Origin)
		}
	}
	return nil
}

// superuserOnlyQuery tells for each name whether reading its setting is refused. No function or view says so in all
// releases, but an error that PL/pgSQL catches is not logged.
const superuserOnlyQuery = `DO %s; SELECT current_setting('everpage.refused')`

const superuserOnlyBlock = `DECLARE name text; refused text := ''; BEGIN
	FOREACH name IN ARRAY ARRAY[%s] LOOP
		BEGIN
			PERFORM current_setting(name, true);
			refused := refused || 'f';
		EXCEPTION WHEN insufficient_privilege THEN
			refused := refused || 't';
		END;
	END LOOP;
	PERFORM set_config('everpage.refused', refused, true);
END`

// withoutSuperuserOnly drops the settings that an extension hides from the role, as pg_cron does.
func (r *fileReader) withoutSuperuserOnly(ctx context.Context, names []string) (visible []string, _ error) {
	if len(names) == 0 || r.may.allSettings || !r.may.plpgsql {
		return names, nil
	}
	block := fmt.Sprintf(superuserOnlyBlock, quoteLiterals(names))
	row, err := r.c.row(ctx, fmt.Sprintf(superuserOnlyQuery, quoteLiteral(block)), 1)
	if err != nil {
		return nil, err
	}
	if len(row[0]) != len(names) {
		return nil, errShortRow
	}
	for i, name := range names {
		if row[0][i] == 'f' {
			visible = append(visible, name)
		}
	}
	return visible, nil
}

// customValues returns for each name its value, and whether this session's role or database has one of its own. Settings
// that the role may not see are left out; they get here only if it may not use PL/pgSQL.
func (r *fileReader) customValues(ctx context.Context, names []string) ([][][]byte, error) {
	if len(names) == 0 {
		return nil, nil
	}
	rows, err := r.c.rows(ctx, fmt.Sprintf(`SELECT name, current_setting(name, true), name IN (
			SELECT lower(split_part(unnest(setconfig), '=', 1) COLLATE "C") FROM pg_db_role_setting
			WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
			AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = session_user)))
		FROM unnest(ARRAY[%s]) name`, quoteLiterals(names)))
	if sqlState(err) != codeInsufficient {
		return rows, err
	}
	if len(names) == 1 {
		return nil, nil
	}
	if rows, err = r.customValues(ctx, names[:len(names)/2]); err != nil {
		return nil, err
	}
	more, err := r.customValues(ctx, names[len(names)/2:])
	return append(rows, more...), err
}

// customArgument matches a custom setting in postmaster.opts, where each argument is in double quotes.
var customArgument = regexp.MustCompile(`"(?:-c" "|-c|--)([\w-]+\.[\w.-]+)=`)

// customArguments returns the names of the custom settings on the server's command line, if the role may read files.
func (r *fileReader) customArguments(ctx context.Context) (names []string, err error) {
	if !r.may.readFiles {
		return nil, nil
	}
	row, err := r.c.row(ctx, fmt.Sprintf("SELECT encode(pg_read_binary_file('postmaster.opts', 0, %d, true), 'hex')", maxConfFile), 1)
	if err != nil {
		return nil, err
	}
	options, err := hex.DecodeString(string(row[0]))
	for _, m := range customArgument.FindAllSubmatch(options, -1) {
		names = append(names, pg.SettingName(strings.ReplaceAll(string(m[1]), "-", "_")))
	}
	return names, err
}

// knownNames returns the sorted names of the settings that appear in the files known so far.
func (r *fileReader) knownNames() (names []string) {
	for p, content := range r.known {
		if p == pg.ReportFile {
			for _, s := range pg.ParseReport(content).Settings {
				names = append(names, s.Name)
			}
			continue
		}
		if path.Ext(p) != ".conf" || p == hbaConf || p == identConf || p == pg.ExpandedHBA {
			continue
		}
		for line := range strings.Lines(string(content)) {
			if name, _, ok := pg.ParseSetting(line); ok {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// lines returns the selected settings that come from files, as a configuration file has them.
func (s *serverSettings) lines(selected func(pg.ReportedSetting) bool) string {
	var b strings.Builder
	for _, setting := range s.inForce {
		if setting.Origin != pg.FromCommandLine && setting.Origin != pg.FromEnvironment && selected(setting) {
			b.WriteString(pg.SettingLine(setting.Name, setting.Value))
		}
	}
	return b.String()
}

func (s *serverSettings) report() pg.Report {
	r := pg.Report{
		DataDirectory: s.rows["data_directory"].value, ConfigFile: s.rows["config_file"].value, DataChecksums: s.rows["data_checksums"].value,
		CustomUnknown: s.written == nil,
		Settings:      slices.DeleteFunc(slices.Clone(s.inForce), func(s pg.ReportedSetting) bool { return s.Origin == "" }),
	}
	for _, name := range slices.Sorted(maps.Keys(s.rows)) {
		if s.rows[name].pendingRestart {
			r.PendingRestart = append(r.PendingRestart, name)
		}
	}
	return r
}
