package doctor

import "fmt"

func lacksDump(r *Report) bool { return r.DumpError != nil }

// missingDump warns of a machine that can start copies of the source, but cannot write their definitions.
func missingDump(r *Report) []Fault {
	major := r.Status.GetFollow().GetMajor()
	return []Fault{{
		Risk:    riskNoDump,
		Fault:   "undo and rescue cannot bring back dropped tables, schemas or databases on this machine",
		Cause:   r.DumpError.Error(),
		Cure:    fmt.Sprintf("install it (Debian and Ubuntu: postgresql-client-%[1]d; Red Hat: postgresql%[1]d)", major),
		warning: true,
		shared:  fmt.Sprint(riskNoDump, major),
	}}
}
