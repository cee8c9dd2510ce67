package main

import (
	"cmp"

	"github.com/spf13/cobra"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newCertToken(g *globals) *cobra.Command {
	var source string
	c := &cobra.Command{
		Use:   "token NAME",
		Short: `Create a token for the machines of "everpage primary"`,
		Long: `Create a token with which "everpage primary --token-file" gets a certificate, and renews it. Any
number of machines can use the token, until "everpage cert revoke NAME" ends it with all its
certificates.

These have the role primary: they can read all data of one source, and run and replace its primary,
but cannot delete its history or its backup. A source that does not exist is created.

After "everpage cert rotate-ca", a token admits no new machine once the old authority has ended.
"everpage cert list" shows that date.`,
		Example: `  everpage cert token db > token
  everpage cert token billing-db --source billing > token`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, exported, _ := fromEnv("source")
			req := &pb.MakePrimaryTokenRequest{Name: args[0], Source: cmp.Or(source, exported, pageapi.DefaultSource)}
			t, err := callAdmin(cmd.Context(), g, pb.AdminServiceClient.MakePrimaryToken, req)
			if err != nil {
				return err
			}
			return g.printf(cmd.OutOrStdout(), map[string]string{"token": t.Token, "source": req.Source}, "%s\n", t.Token)
		},
	}
	c.Flags().StringVar(&source, "source", "", "`name` of the source whose primary the machines run (default: the source named default)")
	return c
}
