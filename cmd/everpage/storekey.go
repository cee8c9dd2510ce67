package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"everpage/backup/store"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func newStore(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "Manage the encryption keys of the object store",
		Long: `Create the keys that encrypt the object store, and confirm that a copy of them exists. Nodes read
the keys from the file given to "everpage serve --store-key-file".`,
		Example: `  everpage store new-key /etc/everpage/node-secrets/store.keys
  everpage store confirm-copy /mnt/safe/store.keys`,
	}
	cmd.AddCommand(newStoreKey(), newConfirmCopy(g))
	return cmd
}

func newConfirmCopy(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "confirm-copy FILE",
		Short: "Confirm that a copy of the encryption keys exists",
		Long: `Confirm to a node that a copy of its --store-key-file exists. Run this command where the copy is.
The file is read locally, and only its fingerprint is sent.

The backup cannot be read without the keys. "everpage doctor" reports a problem until a copy has
been confirmed, and again whenever the keys change.`,
		Example: `  everpage store confirm-copy /mnt/safe/store.keys
  everpage store confirm-copy store.keys --server 10.0.0.5:5430 --tls-cert admin.pem`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			keys, err := store.ReadKeys(args[0])
			if err != nil {
				return err
			}
			_, err = callBackup(cmd.Context(), g, pb.BackupServiceClient.ConfirmKeyCopy, &pb.ConfirmKeyCopyRequest{Fingerprint: keys.Fingerprint()})
			return err
		},
	}
}

func newStoreKey() *cobra.Command {
	var name string
	c := &cobra.Command{
		Use:   "new-key FILE",
		Short: "Generate an encryption key for the object store",
		Long: `Generate a key for "everpage serve --store-key-file" and append it to FILE. The file is created if
it does not exist. Install it on every node.

Each line of the file is one key: a name, and 32 bytes in base64 or hex. The first key is used to
encrypt, and all keys are used to decrypt. If the first line is "plain", nothing is encrypted yet.
For a new object store, add the line "encrypted-only": objects without encryption are then refused.

Keep a copy of the file elsewhere. The backup cannot be read without the key, and a lost key cannot
be recreated.`,
		Example: `  everpage store new-key /etc/everpage/node-secrets/store.keys
  chmod g+r /etc/everpage/node-secrets/store.keys    # for the package's node
  everpage store new-key /etc/everpage/node-secrets/store.keys --name after-audit`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := store.AddKey(args[0], name); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "added key %s to %s; keep a copy of this file elsewhere, because the backup cannot be read without it\n", name, args[0])
			return nil
		},
	}
	c.Flags().StringVar(&name, "name", time.Now().Format(time.DateOnly), "`name` of the key, recorded in the objects that it encrypts (default: today's date)")
	c.Flags().Lookup("name").DefValue = "" // the help must not change from day to day
	return c
}
