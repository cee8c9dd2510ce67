package fsm

import (
	"slices"

	"everpage/cluster/command"
)

const maxProofs = 10

// LastProof returns the newest proof; nil: there was none yet.
func (s *State) LastProof() *command.Proof {
	if len(s.Proofs) == 0 {
		return nil
	}
	return &s.Proofs[len(s.Proofs)-1]
}

// LastSuccess returns the newest successful proof, or nil.
func (s *State) LastSuccess() *command.Proof {
	for i := range slices.Backward(s.Proofs) {
		if s.Proofs[i].Failure == "" {
			return &s.Proofs[i]
		}
	}
	return nil
}

// keepProof forgets the oldest proof, but not the last success: alerts go by its age.
func (s *State) keepProof(p command.Proof) {
	if slices.Contains(s.Proofs, p) {
		return // said twice
	}
	s.Proofs = append(slices.Clone(s.Proofs), p)
	if len(s.Proofs) <= maxProofs {
		return
	}
	oldest := 0
	if s.LastSuccess() == &s.Proofs[0] {
		oldest = 1
	}
	s.Proofs = slices.Delete(s.Proofs, oldest, oldest+1)
}
