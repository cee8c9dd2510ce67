package pagepb

import "strings"

// FedFrom begins the message of a node that takes its WAL from another. The address of that one follows.
const FedFrom = "from node "

// feederAddress returns the address of the node from which another takes its WAL, or "". Before release 0.8, only the
// message has it.
func feederAddress(feeder *string, message string) string {
	if feeder != nil {
		return *feeder
	}
	if address, fed := strings.CutPrefix(message, FedFrom); fed {
		return address
	}
	return ""
}

// FeederAddress is like GetFeeder, for a node of any release.
func (x *FollowStatus) FeederAddress() string { return feederAddress(x.Feeder, x.Message) }

// FeederAddress is like GetFeeder, for a node of any release.
func (x *NodeStatus) FeederAddress() string { return feederAddress(x.Feeder, x.FollowMessage) }

// FeederAddress is like GetFeeder, for a node of any release.
func (x *NodeProgress) FeederAddress() string { return feederAddress(x.Feeder, x.FollowMessage) }
