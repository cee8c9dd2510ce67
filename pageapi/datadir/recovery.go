package datadir

import "strings"

// controlsRecovery reports whether a setting belongs to the source's own recovery, present or past. In a copy, those
// would delay or end recovery, take another standby's slot, or remove archived WAL.
func controlsRecovery(name string) bool {
	switch name {
	case "primary_conninfo", "primary_slot_name", "restore_command", "archive_cleanup_command", "recovery_end_command",
		"recovery_min_apply_delay", "promote_trigger_file":
		return true
	}
	return strings.HasPrefix(name, "recovery_target") && !strings.Contains(name, ".")
}

// ofStandby reports whether settings were written for a standby. A primary that is restored in place keeps any others,
// such as a restore_command for pg_rewind.
func ofStandby(settings map[string]string) bool {
	return settings["primary_conninfo"] != "" || !IsOff(settings["recovery_min_apply_delay"])
}

// recoverySettings returns the overrides that control the copy's recovery. source holds the source's settings.
func (b *builder) recoverySettings(source map[string]string) (out []Override) {
	if b.o.Standby == nil {
		return b.tolerateArchived(source)
	}
	for _, s := range b.o.Standby.Settings {
		why := "the standby needs it to get its WAL"
		switch s[0] {
		case "recovery_prefetch":
			why = "prefetching would read pages from the nodes that replay does not need"
		case "update_process_title":
			why = "the mount reads the standby's progress from it"
		}
		out = append(out, Override{s[0], s[1], why})
	}
	return out
}
