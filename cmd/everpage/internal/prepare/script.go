package prepare

import (
	"cmp"
	"crypto/rand"
	_ "embed"
	"encoding/base64"
	"fmt"
	"strings"
	"text/template"

	"github.com/xdg-go/scram"

	"everpage/wal/stream"
)

//go:embed script.psql
var scriptText string

// script formats the steps. Names reach the script only as variables, which psql quotes where they are used.
func (s steps) script() (string, error) {
	t, err := template.New("script").Funcs(template.FuncMap{
		"quote":      quote,
		"privileges": stream.ConfigurationPrivileges,
		"database":   func() string { return cmp.Or(s.Database, stream.MaintenanceDatabase) },
	}).Parse(scriptText)
	if err != nil {
		return "", err
	}
	var out strings.Builder
	err = t.Execute(&out, s)
	return out.String(), err
}

// quote makes a text one argument of a psql meta-command.
func quote(text string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `''`).Replace(text) + "'"
}

// verifier returns what the server stores for a password, so that neither the script nor a log has the password.
func verifier(password string) (string, error) {
	password, err := stream.SCRAMPassword(password)
	if err != nil {
		return "", err
	}
	client, err := scram.SHA256.NewClientUnprepped("", password, "")
	if err != nil {
		return "", err
	}
	const iterations = 4096 // the default of scram_iterations
	salt := rand.Text()
	keys, err := client.GetStoredCredentialsWithError(scram.KeyFactors{Salt: salt, Iters: iterations})
	if err != nil {
		return "", err
	}
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode([]byte(salt)), encode(keys.StoredKey), encode(keys.ServerKey)), nil
}
