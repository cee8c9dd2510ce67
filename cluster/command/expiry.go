package command

// ExpireLineage records that all history of an ended lineage is older than the retention period. Only its pins stay
// readable. It requires fsm.OperationsFormat.
type ExpireLineage struct {
	Branch uint32
	For    *SetRetention `json:",omitempty"` // as in PlanHorizon
}

// ForgetLineage deletes an expired lineage that nothing refers to. It requires fsm.OperationsFormat.
type ForgetLineage struct{ Branch uint32 }

func (*ExpireLineage) kind() Kind { return kindExpireLineage }
func (*ForgetLineage) kind() Kind { return kindForgetLineage }
