package sqlproxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/xdg-go/scram"

	"everpage/cmd/compute/endpoint/rights"
	"everpage/cmd/internal/hba"
)

// findBranch finds the branch of a session, and removes its name from the user and the database. It returns nil if the
// session is for a source. The setting takes precedence over a prefix of the database, and that over the login.
func (p *Proxy) findBranch(ctx context.Context, sources []string, w *wanted) (b *Branch, err error) {
	if w.source != "" {
		b, err = p.branchNamed(ctx, sources, w.source)
	} else {
		b, err = p.inferBranch(ctx, sources, w)
	}
	if b != nil && w.database+"@"+w.target == b.Database { // its own database is not taken for a target
		w.database, w.target = b.Database, ""
	}
	return b, err
}

func (p *Proxy) branchNamed(ctx context.Context, sources []string, name string) (*Branch, error) {
	if name == "" || name == Implied(sources) || slices.Contains(sources, name) {
		return nil, nil
	}
	return p.Branch(ctx, name)
}

// inferBranch is findBranch for a session without the setting.
func (p *Proxy) inferBranch(ctx context.Context, sources []string, w *wanted) (*Branch, error) {
	b, role, err := p.branchOfLogin(ctx, sources, *w)
	if err != nil {
		return nil, err
	}
	if b == nil || w.path != b.Database {
		prefixed, database, err := p.branchOfDatabase(ctx, sources, *w)
		if err != nil {
			return nil, err
		}
		if prefixed != nil {
			if w.database = database; b == nil || b.Name != prefixed.Name {
				return prefixed, nil
			}
		}
	}
	if b != nil {
		w.user = role
	}
	return b, nil
}

// splitLogin parses ROLE.BRANCH and branch_BRANCH. branch is empty if the login has neither form.
func splitLogin(login string) (role, branch string) {
	if before, after, found := strings.CutLast(login, "."); found && before != "" {
		return truncated(before), after
	}
	if name, ok := strings.CutPrefix(login, "branch_"); ok {
		return login, name
	}
	return login, ""
}

// branchOfLogin returns the branch that the login names, if any. A role of the session's source takes precedence, so that
// a new branch does not take over its connections.
func (p *Proxy) branchOfLogin(ctx context.Context, sources []string, w wanted) (b *Branch, role string, err error) {
	role, name := splitLogin(w.login)
	if name == "" {
		return nil, "", nil
	}
	// No source accepts a session without a target, so a branch's own connection string need not wait for one.
	if role != w.login || w.target != "" || w.replication {
		if src, err := p.choose(ctx, sources, &w); err == nil && src.hasRole(ctx, w.user) {
			return nil, "", nil
		}
	}
	b, err = p.branchNamed(ctx, sources, name)
	return b, role, err
}

// branchOfDatabase parses BRANCH/DATABASE. As with sources, a database of the implied source takes precedence.
func (p *Proxy) branchOfDatabase(ctx context.Context, sources []string, w wanted) (b *Branch, database string, err error) {
	name, database, slash := strings.Cut(w.path, "/")
	if !slash { // node-postgres does not decode the slash of a URI
		name, database, slash = strings.Cut(w.path, "%2F")
	}
	if !slash || slices.Contains(sources, name) {
		return nil, "", nil
	}
	if implied := Implied(sources); implied != "" {
		if src, err := p.source(implied); err == nil {
			if has, _ := src.hasDatabase(ctx, w.database, time.Now()); has {
				return nil, "", nil
			}
		}
	}
	if b, err = p.branchNamed(ctx, sources, name); b == nil {
		return nil, "", err
	}
	return b, truncated(cmp.Or(database, b.Database)), err
}

// logIn checks the branch's password. The roles' own passwords play no part.
func (b *Branch) logIn(ctx context.Context, p *Proxy, s *session, want wanted) error {
	if b.Rules != nil {
		line, err := b.Rules.Match(ctx, hba.Client{
			Address: addressOf(s.conn), TLS: s.encrypted, Database: want.database, Role: want.user, MemberOf: func(group string) bool { return group == want.user },
		})
		if err = cmp.Or(err, line.ByPassword()); err != nil {
			return err
		}
	}
	client, err := scram.SHA256.NewClient(want.user, b.Password, "")
	if err != nil {
		return err
	}
	credentials, err := client.GetStoredCredentialsWithError(p.mock(b.Name, want.login).KeyFactors)
	if err != nil {
		return err
	}
	switch err = s.scram(credentials); {
	case errors.Is(err, errPassword):
		return fmt.Errorf("%w for user %q", errPassword, truncated(want.login))
	case err != nil:
		return err
	case want.replication:
		return &refusal{codeNotSupported, "a branch takes no replication connections", `To copy a branch, run "everpage restore".`}
	}
	return nil
}

// authorize checks the role and the database of a session on a developer's branch. privileges reports whether the
// branch's login has CREATEDB, and whether it can SET ROLE to the session's role, which must not be a superuser.
//
// Initialization grants CREATEDB only if it also removes the source's other databases and restricts its roles. The
// attribute is part of the data, so it is accurate at every target, whichever release initialized the branch.
func (b *Branch) authorize(want wanted, privileges func(role string) (createDB, setRole bool, err error)) error {
	if !b.Restricted || want.user == b.Login && want.database == b.Database {
		return nil
	}
	switch createDB, setRole, err := privileges(want.user); {
	case err != nil:
		return fmt.Errorf("could not read the privileges of role %q: %w", b.Login, err)
	case want.user != b.Login && (!createDB || !setRole): // codePassword would make a forwarding endpoint take over
		return &refusal{codeAuthorization, fmt.Sprintf("%v for user %q", errPassword, want.user),
			fmt.Sprintf("The branch's password is valid only for roles to which %q can SET ROLE.", b.Login)}
	case !createDB:
		return &refusal{code: codePrivilege, message: fmt.Sprintf("permission denied for database %q: branch %q admits only to %q", want.database, b.Name, b.Database)}
	}
	return nil
}

// authorizeAt is authorize for a past target. The login needs the privileges both then and now.
func (b *Branch) authorizeAt(ctx context.Context, v *visit, m Moment) error {
	return b.authorize(v.want, func(name string) (createDB, setRole bool, err error) {
		then, err := v.source.rightsAt(ctx, m, 0)
		if err != nil {
			return false, false, err
		}
		createDB, setRole = true, true
		for _, state := range []*rights.State{then, v.today.State} {
			login, _ := state.Role(b.Login)
			role, exists := state.Role(name)
			createDB = createDB && login.CreateDB
			setRole = setRole && exists && !role.Superuser && state.CanSetRole(login.Oid, role.Oid)
		}
		return createDB, setRole, nil
	})
}
