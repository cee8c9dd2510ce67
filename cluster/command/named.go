package command

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"

	"everpage/wal/pg"
)

// NamedBranch is a branch whose server Everpage runs. It is immutable once it is part of a state.
type NamedBranch struct {
	Name string
	From string `json:",omitempty"` // the branch that it was made from; empty: the source

	Owner      string `json:",omitempty"` // empty in a cluster without certificates
	Restricted bool   `json:",omitempty"` // a developer made it, so its login is no superuser
	Masked     bool   `json:",omitempty"` // a superuser's script has run in Database, here or in an ancestor
	Database   string
	Init       string `json:",omitempty"` // SQL that runs before clients are admitted
	Password   string `json:",omitempty"`
	CreatedUS  int64  // µs since 1970, of the last reset
	ExpiresUS  int64  `json:",omitempty"` // 0: never

	Number   uint32 // its lineage; changes with each reset and restore
	Parent   uint32 // lineage that holds the versions at Fork, which is pinned there
	Fork     pg.LSN
	Timeline pg.TimelineID
	History  []byte // the .history file of Timeline

	Opened  pg.LSN `json:",omitempty"` // where Init had ended and the login existed; 0: not yet
	Failure string `json:",omitempty"` // of Init; the branch then never opens

	End      pg.LSN  // of the last epoch that has ended, or Fork
	Released pg.LSN  // a majority of the replicas has the page versions up to here, so that WAL may be gone
	Epochs   []Epoch `json:",omitempty"` // those with WAL beyond Released, oldest first; only the last can be open
	Bytes    uint64  `json:",omitempty"` // of its own versions on one node, roughly

	Backup []BranchLayer `json:",omitempty"` // consecutive, from Fork on

	// These fields require fsm.RestoreFormat.
	Label            string   `json:",omitempty"` // the name that was given, if BranchID has changed it
	KeepLargeObjects bool     `json:",omitempty"` // developers' branches below it keep the source's large objects
	Outcome          Masking  `json:",omitempty"` // of Init if the lineage Masks; if unreported, MaskedByPrivileges applies
	Notes            []string `json:",omitempty"` // from the initialization
	Outdated         bool     `json:",omitempty"` // its data predates the current masking script of an ancestor
	Revoked          bool     `json:",omitempty"` // Owner was revoked, so Password admits nobody
	RestoredUS       int64    `json:",omitempty"` // when a restore forked this lineage from an earlier one of the branch
	SupersededUS     int64    `json:",omitempty"` // when a reset or a restore gave the branch another lineage

	// These fields require fsm.OperationsFormat.
	Refreshes     string         `json:",omitempty"` // the branch whose place this hidden one is to take
	Unaccepted    Additions      `json:",omitzero"`  // what Fork has, and nobody has accepted for Init
	FailedRefresh RefreshFailure `json:",omitzero"`  // the last one since the branch was created or reset

	Loss BranchLoss `json:",omitzero"` // requires fsm.BackupFormat

	AcceptedFindings []string `json:",omitempty"` // of the masking, by their names; requires fsm.SenderFormat
}

// BranchLoss says that a recovery could not bring back all uploaded commits of a branch, and that nobody has accepted it.
type BranchLoss struct {
	Cause string // names the object
	Node  string // ID of the recovered node, which has the record of all losses
}

// CheckComplete returns an error with the remedy if the branch has a Loss.
func (b *NamedBranch) CheckComplete() error {
	if b.Loss.Cause == "" {
		return nil
	}
	remedy := fmt.Sprintf(`"everpage branch reset %s" starts it again`, b.Name)
	if b.Opened != 0 {
		remedy = fmt.Sprintf(`"everpage branch restore %s latest" accepts the loss, and %s`, b.Name, remedy)
	}
	return fmt.Errorf("branch %q lacks commits, because it was recovered from a damaged backup: %s; %s", b.Name, b.Loss.Cause, remedy)
}

// CheckMaskIsCurrent returns an error with the remedy if a developer's branch has data of an earlier masking script.
func (b *NamedBranch) CheckMaskIsCurrent() error {
	if b.Restricted && b.Outdated {
		return fmt.Errorf(`the data of branch %q predates the current masking script; run "everpage branch reset %[1]s latest"`, b.Name)
	}
	return nil
}

// Masking describes what remains of the values that a superuser's script has replaced.
type Masking string

// The states of a branch's data.
const (
	Unmasked           Masking = ""
	MaskedByPrivileges Masking = "privileges" // the values are still in the pages
	Erased             Masking = "erased"
)

// Masks reports whether the lineage starts with a superuser's script.
func (b *NamedBranch) Masks() bool { return b.Init != "" && !b.Restricted && b.RestoredUS == 0 }

// Superseded reports whether the branch has moved on to another lineage.
func (b *NamedBranch) Superseded() bool { return b.SupersededUS != 0 }

// Hidden reports whether the branch is the unfinished refresh of another.
func (b *NamedBranch) Hidden() bool { return b.Refreshes != "" }

// ShownName returns the name by which users know the branch.
func (b *NamedBranch) ShownName() string { return cmp.Or(b.Refreshes, b.Name) }

// SameHistory reports whether two lineages belong to one branch, with no reset between them. Either may be nil.
func (b *NamedBranch) SameHistory(other *NamedBranch) bool {
	return b != nil && other != nil && b.Name == other.Name && b.CreatedUS == other.CreatedUS
}

// Subject identifies the lineage in reports of background duties.
func (b *NamedBranch) Subject() string {
	if b.Superseded() || b.Hidden() {
		return fmt.Sprintf("%s (lineage %d)", b.ShownName(), b.Number)
	}
	return b.Name
}

// Epoch is the life of one server of a branch. Its WAL starts with the segment after Base, so it never overlaps what an
// earlier server wrote but did not have acknowledged.
type Epoch struct {
	ID        uint64   // random
	Door      string   // address of the SQL endpoint that runs the server
	Acceptors []string // IDs of the nodes of which a majority must sync a commit
	Base      pg.LSN   // the server reads its pages here
	Fenced    bool     `json:",omitempty"` // acceptors acknowledge nothing more
	End       pg.LSN   `json:",omitempty"` // 0 while it is open
}

// Majority returns the smallest number of nodes that is more than half of n.
func Majority(n int) int { return n/2 + 1 }

// Quorum returns how many acceptors must have synced a commit.
func (e *Epoch) Quorum() int { return Majority(len(e.Acceptors)) }

// Witnesses returns the smallest number of acceptors that intersects every quorum.
func (e *Epoch) Witnesses() int { return len(e.Acceptors) - e.Quorum() + 1 }

// BranchLayer is an object with all versions of a branch in (Lo, Hi].
type BranchLayer struct {
	Object string
	Length int64
	CRC    uint32
	Lo, Hi pg.LSN
}

// Login returns the role that clients of the branch use.
func (b *NamedBranch) Login() string { return "branch_" + b.ShownName() }

// Open returns the epoch that has not ended; nil if the branch is asleep.
func (b *NamedBranch) Open() *Epoch {
	if n := len(b.Epochs); n > 0 && b.Epochs[n-1].End == 0 {
		return &b.Epochs[n-1]
	}
	return nil
}

// Epoch finds an epoch by its ID; nil if there is none. b may be nil.
func (b *NamedBranch) Epoch(id uint64) *Epoch {
	for i := 0; b != nil && i < len(b.Epochs); i++ {
		if b.Epochs[i].ID == id {
			return &b.Epochs[i]
		}
	}
	return nil
}

// BackedUp returns the LSN up to which the branch is backed up.
func (b *NamedBranch) BackedUp() pg.LSN {
	if len(b.Backup) == 0 {
		return b.Fork
	}
	return b.Backup[len(b.Backup)-1].Hi
}

// Expired reports whether the branch's time has run out, in µs since 1970.
func (b *NamedBranch) Expired(nowUS int64) bool { return b.ExpiresUS != 0 && nowUS >= b.ExpiresUS }

// MaxInit bounds the script of a branch, in bytes.
const MaxInit = 64 << 10

// CheckBranchName refuses an identifier that no branch can have. Branches and sources share their names.
func CheckBranchName(name string) error {
	if !sourceName.MatchString(name) {
		return fmt.Errorf("invalid branch name %.80q: use 1 to 40 of the characters a-z, 0-9, _ and -, starting with a letter", name)
	}
	return nil
}

var (
	branchLabel    = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_./+@-]{0,199}$`)
	labelSeparator = regexp.MustCompile(`[./+@]+`)
)

// BranchID maps a name such as feature/login to an identifier that CheckBranchName accepts. An identifier maps to
// itself. Identifiers are stored, so the mapping must never change.
func BranchID(name string) (string, error) {
	if !branchLabel.MatchString(name) {
		return "", fmt.Errorf("invalid branch name %.80q: start with a letter, and use at most 200 ASCII letters, digits and characters of _-./+@", name)
	}
	id := labelSeparator.ReplaceAllString(strings.ToLower(name), "-")
	if !sourceName.MatchString(id) { // too long
		sum := sha256.Sum256([]byte(strings.ToLower(name)))
		id = fmt.Sprintf("%.31s-%x", id, sum[:4])
	}
	return id, nil
}

// PutNamedBranch creates a branch, resets one, restores one if RestoredUS is set, or recovers a lineage that has a
// Number already. It raises the cluster to fsm.NamedFormat.
type PutNamedBranch struct {
	NamedBranch
	FromNumber uint32 `json:",omitempty"` // the number that From must still have
	Replaces   uint32 `json:",omitempty"` // the number that a branch which is reset or restored has had
	Quota      int    `json:",omitempty"` // of restricted branches that Owner may have
	Force      bool   `json:",omitempty"` // even if a mount loses its pages; requires fsm.OperationsFormat
}

// DropNamedBranch deletes a branch, and all superseded lineages that are no longer needed.
type DropNamedBranch struct {
	Branch uint32
	Force  bool `json:",omitempty"` // even if a mount loses its pages; requires fsm.OperationsFormat
}

// StartEpoch gives a sleeping branch a server. Its Base is filled in.
type StartEpoch struct {
	Branch uint32
	Epoch  Epoch
}

// FenceEpoch stops the acknowledgements of an epoch.
type FenceEpoch struct {
	Branch uint32
	Epoch  uint64
}

// EndEpoch records where a fenced epoch's WAL ends. Only the first one takes effect.
type EndEpoch struct {
	Branch uint32
	Epoch  uint64
	End    pg.LSN
}

// OpenNamedBranch records the outcome of a branch's initialization.
type OpenNamedBranch struct {
	Branch  uint32
	Epoch   uint64
	LSN     pg.LSN `json:",omitempty"`
	Failure string `json:",omitempty"`

	// The remaining fields require fsm.RestoreFormat.
	Outcome Masking   `json:",omitempty"`
	Notes   *[]string `json:",omitempty"` // a pointer keeps the type comparable
}

// ReleaseWAL raises NamedBranch.Released.
type ReleaseWAL struct {
	Branch uint32
	LSN    pg.LSN
	Bytes  uint64
}

// SetBranchBackup replaces the layers of a branch, provided that they still end with the object Last.
type SetBranchBackup struct {
	Branch   uint32
	Last     string
	Layers   []BranchLayer
	OldestUS int64 `json:",omitempty"` // as in SetManifest
}

// AcceptBranchLoss clears NamedBranch.Loss. Only a cluster that was founded with fsm.BackupFormat can have one.
type AcceptBranchLoss struct{ Branch uint32 }

func (*AcceptBranchLoss) kind() Kind { return kindAcceptBranchLoss }

func (*PutNamedBranch) kind() Kind  { return kindPutNamedBranch }
func (*DropNamedBranch) kind() Kind { return kindDropNamedBranch }
func (*StartEpoch) kind() Kind      { return kindStartEpoch }
func (*FenceEpoch) kind() Kind      { return kindFenceEpoch }
func (*EndEpoch) kind() Kind        { return kindEndEpoch }
func (*OpenNamedBranch) kind() Kind { return kindOpenNamedBranch }
func (*ReleaseWAL) kind() Kind      { return kindReleaseWAL }
func (*SetBranchBackup) kind() Kind { return kindSetBranchBackup }
