// Package access defines which roles may call each RPC of a node. Methods that are not in [Table] are denied.
package access

import (
	"fmt"
	"slices"

	"everpage/cluster/pki"
)

// Rule is the access policy of a method.
type Rule struct {
	Roles []pki.Role
	// Changes marks a mutating method, whose calls are logged.
	Changes bool
	// Secret marks a method that returns credentials. It is denied to unauthenticated callers without TLS.
	Secret bool
	Scope  Scope
	// PerHost marks a method that concerns one host's own copy of a source. A host never forwards it, because the
	// caller would take another host's answer for this one's.
	PerHost bool
	// Branch indicates that a call may name a branch in place of a source.
	Branch bool
}

// Forwardable reports whether a node that cannot answer for a source may pass the call on to a host.
func (r Rule) Forwardable() bool { return r.Scope == OneSource || r.Scope == SourceOrCluster }

// Scope is what a method applies to.
type Scope int

// The scopes of methods.
const (
	OneSource       Scope = iota // the source that the call names or implies
	SourceOrCluster              // the same, but where no source is implied it shows the nodes
	WholeCluster                 // no source
	BetweenNodes                 // the source that the call names, else the default one, even if it was removed
)

// Who may call, in words. Owners may call everything.
var (
	status = []pki.Role{pki.Status, pki.Reader, pki.Admin, pki.Node, pki.Primary}
	reader = []pki.Role{pki.Reader, pki.Admin, pki.Node, pki.Primary}
	admin  = []pki.Role{pki.Admin}
	node   = []pki.Role{pki.Node}
	// A developer finds a target and manages branches, and reads no data.
	anyClient = []pki.Role{pki.Status, pki.Developer, pki.Reader, pki.Admin, pki.Node, pki.Primary}
	developer = []pki.Role{pki.Developer, pki.Reader, pki.Admin}
	endpoint  = []pki.Role{pki.Reader, pki.Admin}
	// The handlers restrict the role primary to unattended take-overs.
	primary = []pki.Role{pki.Admin, pki.Primary}
	// forwarded are calls of administrators that one node hands on to another.
	forwarded = []pki.Role{pki.Admin, pki.Node}
)

// Table has the rule of each method, by service and name.
var Table = map[string]Rule{
	"PageService/GetPages":         {Roles: reader, Branch: true},
	"PageService/GetRelSize":       {Roles: reader, Branch: true},
	"PageService/ListRelations":    {Roles: reader, Branch: true},
	"PageService/GetSlruSegment":   {Roles: reader, Branch: true},
	"PageService/ListSlruSegments": {Roles: reader, Branch: true},
	"PageService/GetPageHistory":   {Roles: reader, Branch: true},
	"PageService/GetClusterState":  {Roles: reader, Branch: true},
	"PageService/ResolveTarget":    {Roles: append(developer, pki.Node, pki.Primary), Branch: true},
	"PageService/GetFingerprint":   {Roles: reader, Branch: true},
	"PageService/LeaseLsn":         {Roles: reader, Branch: true},
	"PageService/GetShardMap":      {Roles: anyClient, Scope: SourceOrCluster, Branch: true},

	"PageService/ListChangedBlocks": {Roles: reader, Branch: true},
	"PageService/ListCommits":       {Roles: reader, Branch: true},

	"AdminService/Attach":            {Roles: admin, Changes: true},
	"AdminService/Detach":            {Roles: admin, Changes: true},
	"AdminService/AcceptServer":      {Roles: admin, Changes: true},
	"AdminService/TakeOver":          {Roles: primary, Changes: true},
	"AdminService/GiveBack":          {Roles: primary, Changes: true},
	"AdminService/CheckTakeOver":     {Roles: admin},
	"AdminService/ConfirmTakeOver":   {Roles: primary},
	"AdminService/DropHistory":       {Roles: admin, Changes: true},
	"AdminService/Status":            {Roles: status, Scope: SourceOrCluster},
	"AdminService/Info":              {Roles: reader, Branch: true},
	"AdminService/ReserveTimeline":   {Roles: reader, Branch: true},
	"AdminService/ReportMount":       {Roles: reader, Branch: true},
	"AdminService/ReleaseMount":      {Roles: reader, Branch: true},
	"AdminService/CheckMount":        {Roles: reader, Branch: true},
	"AdminService/WatchMount":        {Roles: reader, PerHost: true},
	"AdminService/PutFreeSpace":      {Roles: reader, PerHost: true},
	"AdminService/GetFreeSpace":      {Roles: reader, PerHost: true},
	"AdminService/ReadTail":          {Roles: reader, Branch: true},
	"AdminService/ReadWALFile":       {Roles: reader, PerHost: true, Branch: true},
	"AdminService/Check":             {Roles: admin, PerHost: true},
	"AdminService/Repair":            {Roles: admin, Changes: true, PerHost: true},
	"AdminService/SetNode":           {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/ListShards":        {Roles: status},
	"AdminService/MoveShard":         {Roles: admin, Changes: true},
	"AdminService/ForgetServer":      {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/SetCluster":        {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/ListChunks":        {Roles: reader},
	"AdminService/MoveChunk":         {Roles: admin, Changes: true},
	"AdminService/MakeToken":         {Roles: admin, Changes: true, Secret: true, Scope: WholeCluster},
	"AdminService/IssueCertificate":  {Roles: []pki.Role{pki.Status, pki.Reader, pki.Admin}, Changes: true, Secret: true, Scope: WholeCluster}, // for the caller itself, or by an administrator
	"AdminService/ListCertificates":  {Roles: admin, Scope: WholeCluster},
	"AdminService/RevokeCertificate": {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/ReportProof":       {Roles: admin, Changes: true},
	"AdminService/RotateSecrets":     {Roles: admin, Changes: true, Secret: true, Scope: WholeCluster},
	"AdminService/Activity":          {Roles: reader, Branch: true},
	"AdminService/ListNotable":       {Roles: reader, Branch: true},
	"AdminService/ListWrites":        {Roles: reader, Branch: true},
	"AdminService/AddSource":         {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/RemoveSource":      {Roles: admin, Changes: true, Scope: WholeCluster},
	"AdminService/ListSources":       {Roles: status, Scope: WholeCluster},

	"AdminService/WatchPrimary":           {Roles: primary},
	"AdminService/HoldLock":               {Roles: primary},
	"AdminService/ReleaseLock":            {Roles: primary, Changes: true},
	"AdminService/AttachHolder":           {Roles: primary, Changes: true},
	"AdminService/IssueServerCertificate": {Roles: primary, Changes: true},
	"AdminService/PutKeptChunk":           {Roles: primary, PerHost: true},
	"AdminService/GetKeptChunk":           {Roles: append(forwarded, pki.Primary), PerHost: true},
	"AdminService/PutKeptFiles":           {Roles: primary},
	"AdminService/GetKeptFiles":           {Roles: primary},
	"AdminService/HandOver":               {Roles: admin, Changes: true},
	"AdminService/ConfirmRecovery":        {Roles: admin, Changes: true},
	"AdminService/OrderFailover":          {Roles: admin, Changes: true},
	"AdminService/MakePrimaryToken":       {Roles: admin, Changes: true, Secret: true, Scope: WholeCluster},
	"AdminService/RedeemPrimaryToken":     {Roles: []pki.Role{pki.Nobody, pki.Primary}, Changes: true, Secret: true, Scope: WholeCluster},

	"AdminService/IssueEndpointCertificate": {Roles: endpoint, Changes: true, Secret: true, Scope: WholeCluster},
	"AdminService/ListAuthorities":          {Roles: anyClient, Scope: WholeCluster},

	"BackupService/Backups":        {Roles: status},
	"BackupService/BackupNow":      {Roles: append(forwarded, pki.Primary), Changes: true, PerHost: true}, // also for a node that joins under a disk budget, and a creation
	"BackupService/SetRetention":   {Roles: forwarded, Changes: true},
	"BackupService/CollectGarbage": {Roles: forwarded, Changes: true},
	"BackupService/VerifyBackup":   {Roles: admin, PerHost: true},
	"BackupService/DiskUsage":      {Roles: reader, Branch: true},
	"BackupService/Retention":      {Roles: status, Branch: true},
	"BackupService/ProbeStore":     {Roles: forwarded, PerHost: true},
	"BackupService/ConfirmKeyCopy": {Roles: admin, Changes: true, Scope: WholeCluster},
	"BackupService/StoreSettings":  {Roles: admin, Scope: WholeCluster},
	"BackupService/RecordCopy":     {Roles: admin, Changes: true, Scope: WholeCluster},
	"BackupService/AddPoint":       {Roles: forwarded, Changes: true},
	"BackupService/RemovePoint":    {Roles: admin, Changes: true},
	"BackupService/ListPoints":     {Roles: status},

	"BranchService/CreateBranch":      {Roles: developer, Changes: true, Branch: true},
	"BranchService/ResetBranch":       {Roles: developer, Changes: true, Branch: true},
	"BranchService/ReplaceBranchInit": {Roles: developer, Changes: true, Branch: true},
	"BranchService/EndRefresh":        {Roles: []pki.Role{pki.Reader, pki.Admin}, Changes: true, Branch: true},
	"BranchService/RestoreBranch":     {Roles: developer, Changes: true, Branch: true},
	"BranchService/RemoveBranch":      {Roles: developer, Changes: true, Branch: true},
	"BranchService/GetBranch":         {Roles: developer, Branch: true},
	"BranchService/ListBranches":      {Roles: anyClient, Scope: WholeCluster},
	"BranchService/WakeBranch":        {Roles: endpoint, Branch: true},
	"BranchService/OpenBranch":        {Roles: endpoint, Changes: true, Branch: true},
	"BranchService/SleepBranch":       {Roles: endpoint, Branch: true},
	"BranchService/AppendWAL":         {Roles: endpoint, PerHost: true, Branch: true},
	"BranchService/ReportBranches":    {Roles: node, Scope: BetweenNodes},
	"BranchService/PollEpoch":         {Roles: node, Scope: BetweenNodes},
	"BranchService/FetchBranch":       {Roles: node, Scope: BetweenNodes},

	"NodeService/Join":           {Roles: node, Scope: WholeCluster},
	"NodeService/Propose":        {Roles: node, Scope: WholeCluster},
	"NodeService/State":          {Roles: node, Scope: BetweenNodes},
	"NodeService/Witness":        {Roles: node, Scope: BetweenNodes},
	"NodeService/FetchWAL":       {Roles: node, Scope: BetweenNodes},
	"NodeService/ArchiveSegment": {Roles: node, Scope: BetweenNodes},
	"NodeService/FindMark":       {Roles: node, Scope: BetweenNodes},
	"NodeService/RenewMark":      {Roles: node, Scope: BetweenNodes},
	"NodeService/FetchLayer":     {Roles: node, Scope: BetweenNodes},
	"NodeService/FetchSmall":     {Roles: node, Scope: BetweenNodes},
	"NodeService/FetchVersions":  {Roles: node, Scope: BetweenNodes},
	"NodeService/Usage":          {Roles: node, Scope: BetweenNodes},
	"NodeService/ListDamage":     {Roles: node, Scope: BetweenNodes},
	"NodeService/FetchSecrets":   {Roles: []pki.Role{pki.Node, pki.Nobody}, Changes: true, Secret: true, Scope: WholeCluster}, // a new node has nothing but its token
}

// DeniedError indicates that the caller may not call a method.
type DeniedError struct {
	Who    pki.Identity
	Method string
	Why    error
}

func (e *DeniedError) Error() string {
	if e.Why != nil {
		return e.Why.Error()
	}
	if e.Who.Role == pki.Anybody {
		return "permission denied: certificates are not issued over an unauthenticated connection; run the command on a node's machine, or start the new node with --token-file"
	}
	denied := fmt.Sprintf("%s may not call %s: a certificate with another role is required", e.Who, e.Method)
	roles := Table[e.Method].Roles
	if !slices.Contains(roles, pki.Admin) {
		return denied
	}
	// The rules list the least privileged role first.
	return fmt.Sprintf("%s, such as %s; root on a node's machine needs none", denied, roles[0])
}

// Unwrap returns the reason.
func (e *DeniedError) Unwrap() error { return e.Why }

// Delegate returns the effective identity of a call that peer forwarded for client. Only nodes may forward calls. If
// TLS is not required, so may unauthenticated peers, which have those privileges anyway; but they cannot claim the
// owner's access to the files of the node's account.
func Delegate(peer, client pki.Identity, method string) (pki.Identity, error) {
	if err := peer.Check(); err != nil {
		return peer, &DeniedError{peer, method, err}
	}
	if rule := Table[method]; peer.Role != pki.Node && peer.Role != pki.Anybody || !rule.Forwardable() || rule.Secret {
		return peer, &DeniedError{peer, method, fmt.Errorf("%s may not call %s on behalf of another client", peer, method)}
	}
	if peer.Role == pki.Anybody && client.Role == pki.Owner {
		client.Role = pki.Admin
	}
	return client, nil
}

// Check returns a *DeniedError if who may not call method.
func Check(who pki.Identity, method string) error {
	if err := who.Check(); err != nil {
		return &DeniedError{who, method, err}
	}
	rule, ok := Table[method]
	if ok && (who.Role == pki.Owner || who.Role == pki.Anybody && !rule.Secret || slices.Contains(rule.Roles, who.Role)) {
		return nil
	}
	return &DeniedError{who, method, nil}
}
