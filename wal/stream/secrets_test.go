package stream

import (
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/randtest"
)

func TestWithoutSecrets(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"primary_conninfo = 'host=a password=x user=b'\n":                       "primary_conninfo = 'host=a user=b'\n",
		"primary_conninfo = 'password=''a b'' user=b'":                          "primary_conninfo = 'user=b'",
		"primary_conninfo = 'postgresql://b:x%40@a:5432/'\n":                    "primary_conninfo = 'host=a port=5432 user=b'\n",
		`primary_conninfo = 'host=a sslpassword=x password=a&b;c' # why`:        `primary_conninfo = 'host=a' # why`,
		`primary_conninfo = 'password=''it\\''s'' options=''-c a=b'''`:          `primary_conninfo = 'options=''-c a=b'''`,
		`primary_conninfo = 'postgres://b:x"''y@a?sslpassword=z'`:               `primary_conninfo = 'host=a user=b'`,
		`primary_conninfo = 'user=b  host=a passfile=/p'`:                       `primary_conninfo = 'user=b  host=a passfile=/p'`,
		`#primary_conninfo = 'malformed sslpassword=x'`:                         `#primary_conninfo = 'malformed '`,
		`archive_command = 'PGPASSWORD=a\\&b x %p'`:                             `archive_command = 'PGPASSWORD=left_out x %p'`,
		`ssl_passphrase_command = 'echo "open sesame"'`:                         `ssl_passphrase_command = 'echo left_out'`,
		`ssl_passphrase_command = 'echo $PHRASE'`:                               `ssl_passphrase_command = 'echo $PHRASE'`,
		`archive_command = 'psql "host=a password=x" -f y && z "%p"'`:           `archive_command = 'psql "host=a password=left_out" -f y && z "%p"'`,
		"password_encryption=md5\nmy.password = x\n":                            "password_encryption=md5\nmy.password = x\n",
		"host all all ::/0 ldap ldapbindpasswd=\"a b\" ldapport=1":              "host all all ::/0 ldap ldapbindpasswd=left_out ldapport=1",
		"host all all ::/0 radius radiussecrets=abc\n":                          "host all all ::/0 radius radiussecrets=left_out\n",
		"#archive_command = 'PGPASSWORD=x psql'\n":                              "#archive_command = 'PGPASSWORD=left_out psql'\n",
		"archive_command = 'AWS_SECRET_ACCESS_KEY=/a+b= aws s3 cp %p'\n":        "archive_command = 'AWS_SECRET_ACCESS_KEY=left_out aws s3 cp %p'\n",
		"archive_command = 'PGPASSWORD=\"a b\" x %p && y --token z %f'":         "archive_command = 'PGPASSWORD=left_out x %p && y --token left_out %f'",
		"archive_command = 'PGPASSWORD=''a b'' x %p'":                           "archive_command = 'PGPASSWORD=left_out x %p'",
		"restore_command = 'curl https://me:x@host/%f -o %p'":                   "restore_command = 'curl https://me@host/%f -o %p'",
		"archive_command = 'openssl enc -pass pass:x -in %p'":                   "archive_command = 'openssl enc -pass pass:left_out -in %p'",
		"host all all ::/0 ldap \\\n    ldapbindpasswd=x\nlocal all all peer\n": "host all all ::/0 ldap     ldapbindpasswd=left_out\n\nlocal all all peer\n",
		"hostssl all all ::/0 radius radiussecrets=a\\\r\nb radiusports=1\n":    "hostssl all all ::/0 radius radiussecrets=left_out radiusports=1\n\n",
		"#host all all ::/0 ldap \\\n#  ldapbindpasswd=x\n":                     "#host all all ::/0 ldap \\\n#  ldapbindpasswd=left_out\n",
		"host all all \\\n ::/0 trust\n":                                        "host all all \\\n ::/0 trust\n",
		`host all all ::/0 ldap ldapbindpasswd=$a&b'c ldapport=1`:               `host all all ::/0 ldap ldapbindpasswd=left_out ldapport=1`,
		`host all all ::/0 ldap "ldapbindpasswd=a b" ldapport=1`:                `host all all ::/0 ldap ldapbindpasswd=left_out ldapport=1`,
		`host all all ::/0 radius radiussecrets="""a b"",""c"""`:                `host all all ::/0 radius radiussecrets=left_out`,
		// Where a password is taken from is none.
		"archive_command = 'RESTIC_PASSWORD_FILE=/etc/p PGPASSFILE=/etc/q x --password-file /etc/r %p'": "archive_command = 'RESTIC_PASSWORD_FILE=/etc/p PGPASSFILE=/etc/q x --password-file /etc/r %p'",
		"archive_command = 'PGPASSWORD=$PW x --password=\"$(cat /etc/p)\" --password -h a %p'":          "archive_command = 'PGPASSWORD=$PW x --password=\"$(cat /etc/p)\" --password -h a %p'",
		"archive_command = 'pgbackrest --stanza=main archive-push %p'\nssl_key_file = 'a.key'\n":        "archive_command = 'pgbackrest --stanza=main archive-push %p'\nssl_key_file = 'a.key'\n",
	} {
		got := string(WithoutSecrets([]byte(in)))
		if got != want {
			t.Errorf("%q became %q, want %q", in, got, want)
		}
		if again := string(WithoutSecrets([]byte(got))); again != got {
			t.Errorf("%q became %q the second time", got, again)
		}
	}
}

// TestMayHaveSecret holds the quick look at a line against the expressions that it spares.
func TestMayHaveSecret(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	parts := []string{
		"password", "PassWd", "passphrase", "pa\u017F\u017Fword", "_pass", "sshpass", "secret", "SECRETS", "to", "ken", "token", "toKen", "to\u212Aen", "access", "storage", "api", "_key", "-KEY", "k", "e", "y",
		"=", ":", " ", "\t", "--", "-", "_", "'", "''", "\"", "\\", "://", "/", "@", "a", "x1", "pass:", "$", "%", "#", "\xff",
	}
	found := 0
	for range 200_000 {
		var line strings.Builder
		for range 2 + random.IntN(8) {
			line.WriteString(parts[random.IntN(len(parts))])
		}
		for _, in := range []*regexp.Regexp{conninfoPassword, uriPassword, assigned, option} {
			if in.MatchString(line.String()) {
				found++
				if !mayHaveSecret([]byte(line.String())) {
					t.Fatalf("%q has a secret, and is not looked at", line.String())
				}
			}
		}
	}
	if found < 1000 {
		t.Errorf("only %d lines had a secret", found)
	}
}
