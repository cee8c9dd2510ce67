package datadir

// recoveryTargets are settings that a primary ignores, but its new standby does not.
var recoveryTargets = []string{"recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid"}

// recoverySettings returns the overrides that control the copy's recovery. source holds the source's settings.
func (b *builder) recoverySettings(source map[string]string) (out []override) {
	if b.o.Standby == nil {
		return b.tolerateArchived(source)
	}
	for _, name := range recoveryTargets {
		if source[name] != "" {
			out = append(out, override{name, "", "it is left over from an earlier recovery, and would end the standby's recovery"})
		}
	}
	if was := source["recovery_target_timeline"]; was != "" && was != "latest" {
		out = append(out, override{"recovery_target_timeline", "latest", "it is left over from an earlier recovery, and would keep the standby from following a failover"})
	}
	for _, s := range b.o.Standby.Settings {
		out = append(out, override{s[0], s[1], "the standby needs it to get its WAL"})
	}
	return out
}
