package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"everpage/cluster/command"
	"everpage/cluster/pki"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
)

// rolesByName reads NAME=ROLE.
func rolesByName(flag string, list []string) (map[string]pki.Role, error) {
	roles := map[string]pki.Role{}
	for _, entry := range list {
		name, text, ok := strings.Cut(entry, "=")
		if !ok || name == "" {
			return nil, fmt.Errorf("invalid --%s entry %q: use the form NAME=ROLE", flag, entry)
		}
		role, err := pki.ParseRole(text)
		if role == pki.Developer {
			err = errors.New(`the role developer requires a certificate from "everpage cert issue"`)
		}
		if err != nil {
			return nil, fmt.Errorf("--%s %s: %w", flag, entry, err)
		}
		roles[name] = role
	}
	return roles, nil
}

// localIdentities reads ACCOUNT=ROLE[:SOURCE]. An account with several sources has an entry for each.
func localIdentities(list []string) (map[string]pki.Identity, error) {
	accounts := map[string]pki.Identity{}
	for _, entry := range list {
		pair, source, limited := strings.Cut(entry, ":")
		roles, err := rolesByName("local-roles", []string{pair})
		if err != nil {
			return nil, err
		}
		name, _, _ := strings.Cut(pair, "=")
		earlier, repeated := accounts[name]
		if repeated && (earlier.Role != roles[name] || earlier.Limited() != limited) {
			return nil, fmt.Errorf("--local-roles %s contradicts an earlier entry for that account", entry)
		}
		who := pki.Known(roles[name], name)
		if limited {
			who.Sources = append(earlier.Sources, source)
			if err := errors.Join(command.CheckSourceName(source), who.CheckLimit()); err != nil {
				return nil, fmt.Errorf("--local-roles %s: %w", entry, err)
			}
		}
		accounts[name] = who
	}
	return accounts, nil
}

func newNodeToken(g *globals) *cobra.Command {
	life, nodes := time.Hour, uint32(1)
	c := &cobra.Command{
		Use:   "token",
		Short: "Create a token with which a new node joins the cluster",
		Long: `Create a join token. Run this command on the machine of a cluster member. A new node exchanges the
token for its certificate and the cluster's keys, which uses the token up.

Keep the token secret: anyone who has it can join as a node, and read and change everything.

Copy the file to the new machine, and start the node there:

  everpage serve --data /var/lib/everpage --node node2 --listen 10.0.0.6:5430 \
    --join 10.0.0.5:5430 --token-file token`,
		Example: `  everpage node token > token
  everpage node token --nodes 2 --life 10m > token`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.MakeToken, &pb.MakeTokenRequest{Seconds: uint64(life / time.Second), Nodes: nodes})
			if err != nil {
				return err
			}
			v := struct {
				Token   string    `json:"token"`
				Expires time.Time `json:"expires"`
			}{t.Token, time.Now().Add(life).Truncate(time.Second)}
			return g.printf(cmd.OutOrStdout(), v, "%s\n", v.Token)
		},
	}
	values.SpanVar(c.Flags(), &life, "life", "`duration` for which the token is valid")
	c.Flags().Uint32Var(&nodes, "nodes", nodes, "`number` of nodes that can join with the token")
	return c
}

func newCert(g *globals) *cobra.Command {
	c := &cobra.Command{
		Use:   "cert",
		Short: "Issue, revoke and rotate certificates",
		Long: `Manage the certificates of clients on other machines, and the cluster's certificate authority (CA).
Commands that run on a node's machine need no certificate: the node authenticates them by their
operating system account.

A client certificate has one of these roles:

  status     can see the state of the nodes and the backup, but no data or configuration
  developer  can create branches of the parents that it was given, and use its own by SQL
  reader     can read all data of all databases, including password hashes, and use any branch
  primary    can run the primary of one source; only a token gives this role
  admin      can read and change everything`,
		Example: `  everpage cert issue backup-check --role reader
  everpage cert list
  everpage cert revoke backup-check`,
	}
	c.AddCommand(newCertIssue(g), newCertToken(g), newCertList(g), newCertAuthority(g), newCertRevoke(g),
		g.rotate("init", "Enable certificates in a cluster that has none", `Create certificates for a cluster that was created with --insecure or by an older release. Then
restart the other nodes one at a time, with a token and without --insecure:

  everpage cert init                    # on the machine of one node
  everpage node token > token           # once for each other node
  everpage cluster set tls required     # when all nodes have one; "optional" reverts this`, &pb.RotateSecretsRequest{}),
		newRotateCA(g),
		g.rotate("rotate-gossip", "Replace the keys that encrypt gossip and the primary's password", `Replace two keys: the one that encrypts gossip, the protocol by which nodes track membership, and
the one that encrypts the primary's password in the Raft log. The nodes distribute the new keys
automatically.`, &pb.RotateSecretsRequest{}))
	return c
}

func (g *globals) rotate(use, short, long string, r *pb.RotateSecretsRequest) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Long: long, Example: "  everpage cert " + use, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			r.First = use == "init"
			_, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.RotateSecrets, r)
			return err
		},
	}
}

func newRotateCA(g *globals) *cobra.Command {
	r := &pb.RotateSecretsRequest{Authority: true}
	keep := 30 * 24 * time.Hour
	c := g.rotate("rotate-ca", "Replace the certificate authority", `Replace the cluster's certificate authority (CA). Certificates of the old CA remain trusted for
--keep; issue new ones to your clients within that time. Nodes renew their own automatically.
The tokens of "everpage primary" end with the old CA too: replace them by "everpage cert token".

If the old CA's key was compromised, use --keep 0s. All client certificates then become invalid
after ten minutes, during which the nodes obtain new ones. A node that is offline for that long
needs a token: remove the directory "keys" in its --data, and start it with --token-file.`, r)
	run := c.RunE
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r.KeepSeconds = uint64(max(0, keep) / time.Second)
		if err := run(cmd, args); err != nil {
			return err
		}
		const reminder = `before the old authority ends, replace the certificates and tokens that "everpage cert list" shows, ` +
			`and give SQL clients the output of "everpage cert authority"`
		_, err := fmt.Fprintln(cmd.ErrOrStderr(), reminder)
		return err
	}
	values.SpanVar(c.Flags(), &keep, "keep", "`duration` for which certificates of the old CA remain trusted")
	return c
}

func newCertIssue(g *globals) *cobra.Command {
	var role, out string
	var sources []string
	var quota uint32
	life := 365 * 24 * time.Hour
	c := &cobra.Command{
		Use:   "issue NAME",
		Short: "Issue a client certificate",
		Long: `Issue a certificate for a client on another machine. The output file contains the private key, the
certificate and the certificate authorities to trust. Copy it to the client, and specify it there
with --tls-cert or EVERPAGE_TLS_CERT:

  everpage status --server 10.0.0.5:5430 --tls-cert backup-check.pem

With --source, a reader or status certificate is limited to those sources, and the others appear not
to exist. Only the command line sets this limit; EVERPAGE_SOURCE and the configuration file do not.

For a developer, --source names the parents from which it may create branches: a branch that was
masked by an --init script, or a source, whose data it can then read unmasked.`,
		Example: `  everpage cert issue backup-check --role reader
  everpage cert issue billing-team --role reader --source billing
  everpage cert issue bob --role developer --source staging --quota 3
  everpage cert issue ann --role admin --life 30d --out /root/ann.pem`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := pki.ParseRole(role); err != nil {
				return usageError{fmt.Errorf("--role: %w", err)}
			}
			for i := range sources {
				id, err := g.branchID(cmd.Context(), sources[i])
				if err != nil {
					return err
				}
				sources[i] = id
			}
			sources = slices.Compact(slices.Sorted(slices.Values(sources)))
			errs := []error{pki.Identity{Role: pki.Role(role), Sources: sources}.CheckLimit()}
			for _, name := range sources {
				errs = append(errs, command.CheckSourceName(name))
			}
			if err := errors.Join(errs...); err != nil {
				return usageError{fmt.Errorf("--source: %w", err)}
			}
			if developer := pki.Role(role) == pki.Developer; (developer && quota == 0) || (!developer && cmd.Flags().Changed("quota")) {
				return usageError{errors.New("--quota must be at least 1, and applies only to the role developer")}
			} else if !developer {
				quota = 0
			}
			if env, v, _ := fromEnv("source"); v != "" && len(sources) == 0 && pki.Role(role) == pki.Reader {
				return usageError{fmt.Errorf("%s does not limit a certificate: add --source %s, or unset it for one that reads all sources", env, hint.Quote(v))}
			}
			if out == "" {
				out = args[0] + ".pem"
			}
			if _, err := os.Lstat(out); err == nil {
				return fmt.Errorf("file %q already exists; specify another file with --out", out)
			}
			return g.withAdmin(cmd.Context(), func(ctx context.Context, admin pb.AdminServiceClient) error {
				key, request, err := pki.NewKey()
				if err != nil {
					return err
				}
				a, err := admin.IssueCertificate(ctx, &pb.IssueCertificateRequest{
					Name: args[0], Role: role, Seconds: uint64(life / time.Second), Request: request, Sources: sources, Quota: quota,
				})
				if err != nil {
					return err
				}
				b, err := pki.EncodePEM(key, a.Certificate, a.Authorities)
				if err != nil {
					return err
				}
				if err := disk.Replace(out, b); err != nil {
					return err
				}
				return g.printf(cmd.OutOrStdout(), map[string]string{"file": out}, "%s\n", out)
			})
		},
	}
	c.Flags().StringVar(&role, "role", "reader", "`role` of the client: status, developer, reader or admin")
	c.Flags().Uint32Var(&quota, "quota", 5, "maximum `number` of branches that a developer can have")
	c.Flags().StringArrayVar(&sources, "source", nil, "`name` of a source to limit the certificate to; can be repeated (default: all sources)")
	commandLineOnly(c.Flags(), "source")
	c.Flags().StringVar(&out, "out", "", "output `file` (default: NAME.pem)")
	values.SpanVar(c.Flags(), &life, "life", "`duration` for which the certificate is valid")
	return c
}

// certificateView is a certificate as it is printed.
type certificateView struct {
	Name    string    `json:"name"`
	Role    string    `json:"role"`
	Expires time.Time `json:"expires"`
	State   string    `json:"state"`
	Serial  string    `json:"serial"`
	Sources []string  `json:"sources,omitempty"` // to which it is limited
}

func newCertAuthority(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "authority",
		Short: "Print the certificate of the cluster's CA",
		Long: `Print the trusted certificate authorities in PEM: one, or two during a rotation. With that file as
sslrootcert, a client verifies the server of "everpage primary" and the SQL endpoint. It holds no
secret.`,
		Example: `  everpage cert authority > everpage-ca.crt`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			text, err := g.authorities(cmd.Context())
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), map[string]string{"authorities": string(text)}, "%s", text)
		},
	}
}

func newCertList(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List client certificates",
		Long: `List the client certificates that the cluster has issued, with their roles, expiry times, states
(valid, expired or revoked) and serial numbers. If any is limited to sources, a column shows them.`,
		Example: `  everpage cert list
  everpage cert list -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			a, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.ListCertificates, &pb.ListCertificatesRequest{})
			if err != nil {
				return err
			}
			list := []certificateView{}
			for _, c := range a.Certificates {
				v := certificateView{Name: c.Name, Role: c.Role, Expires: time.Unix(c.Expires, 0), State: "valid", Serial: c.Serial, Sources: c.Sources}
				switch {
				case c.Revoked:
					v.State = "revoked"
				case time.Now().After(v.Expires):
					v.State = "expired"
				}
				list = append(list, v)
			}
			return g.print(cmd.OutOrStdout(), list, func(w io.Writer) error {
				rows := [][]string{{"NAME", "ROLE", "EXPIRES", "STATE", "SERIAL"}}
				limits := slices.ContainsFunc(list, func(v certificateView) bool { return len(v.Sources) > 0 })
				if limits {
					rows[0] = append(rows[0], "SOURCES")
				}
				for _, v := range list {
					row := []string{v.Name, v.Role, v.Expires.Format(time.DateTime), v.State, v.Serial}
					if limits {
						row = append(row, cmp.Or(strings.Join(v.Sources, ","), "(all)"))
					}
					rows = append(rows, row)
				}
				return columns(w, rows...)
			})
		},
	}
}

func newCertRevoke(g *globals) *cobra.Command {
	var serial string
	c := &cobra.Command{
		Use:   "revoke [NAME]",
		Short: "Revoke a client certificate",
		Long: `Revoke all certificates issued to NAME, or the one with the serial number --serial. Connections that
use a revoked certificate end at their next request. The branches of a developer who has no valid
certificate left are closed, and their sessions are terminated.`,
		Example: `  everpage cert revoke backup-check
  everpage cert revoke --serial 5f0c…`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			r := &pb.RevokeCertificateRequest{Serial: serial}
			if len(args) > 0 {
				r.Name = args[0]
			}
			if (r.Name == "") == (r.Serial == "") {
				return usageError{errors.New("specify either a certificate name or --serial")}
			}
			_, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.RevokeCertificate, r)
			return err
		},
	}
	c.Flags().StringVar(&serial, "serial", "", "serial `number` of the certificate, as shown by \"everpage cert list\"")
	return c
}
