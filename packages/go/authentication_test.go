package jeton_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

// TestClientAuthenticatesWithCertificateOrAPIKey uses a node that requires TLS and authentication.
func TestClientAuthenticatesWithCertificateOrAPIKey(t *testing.T) {
	if testing.Short() || os.Getenv("JETON") == "" {
		t.Skip("it needs a node of its own: set JETON, without -short")
	}

	home := t.TempDir()
	var environment []string
	run := func(arguments ...string) {
		t.Helper()
		command := exec.Command(os.Getenv("JETON"), arguments...)
		command.Dir = home
		command.Env = append(os.Environ(), environment...)
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("jeton %v: %s", arguments, output)
		}
	}
	file := func(names ...string) string { return filepath.Join(append([]string{home}, names...)...) }

	// Create a CA and certificates, and start a node that requires them.
	run("pki", "authority")
	run("pki", "node", "node.example.com", "127.0.0.1", "--to", "node")
	run("pki", "client", "admin.example.com", "--to", "admin")
	run("pki", "client", "web.example.com", "--to", "web")
	config := fmt.Sprintf(`client_tls = "require"
client_tls_certificate = "%[1]s/node/cert.pem"
client_tls_key = "%[1]s/node/key.pem"
client_tls_authorities = "%[1]s/node/ca.pem"
access_control = true
access_operators = ["admin.example.com"]
`, home)
	if err := os.WriteFile(file("jeton.toml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	address := jetontest.Secured(t, file("jeton.toml"))

	// As the operator, authorize one client by certificate and another by API key.
	environment = []string{"JETON_ENDPOINTS=" + address}
	for name, text := range map[string]string{"CA": "ca", "CERT": "cert", "KEY": "key"} {
		environment = append(environment, "JETON_TLS_"+name+"="+file("admin", text+".pem"))
	}
	jetontest.Until(t, "the tenant is created", func() bool {
		command := exec.Command(os.Getenv("JETON"), "tenant", "create", "acme")
		command.Env = append(os.Environ(), environment...)
		return command.Run() == nil
	})
	run("access", "grant", "web", "auth-server", "--tenant", "acme", "--certificate", "web.example.com")
	run("access", "grant", "app", "auth-server", "--tenant", "acme")
	run("access", "key", "add", "app", "--to", file("app.key"))

	exerciseClient := func(config jeton.Config) error {
		config.Endpoints = []string{address}
		config.Timeout = 20 * time.Second
		client := must[*jeton.Client](t)(jeton.New(config))
		defer client.Close()
		tenant := client.Tenant("acme")
		login, err := tenant.CreateFamily(t.Context(), jeton.NewFamily{Subject: "alice", Client: "web"})
		if err != nil {
			return err
		}
		view := tenant.View(jeton.ViewOptions{})
		defer view.Close()
		if err := view.Fresh(t.Context(), login.Position); err != nil {
			return err
		}
		pending, err := client.WaitForAll(t.Context(), login.Position, time.Second)
		if len(pending) > 0 {
			t.Errorf("%v have not applied it", pending)
		}
		return err
	}

	ca := file("pki", "ca.pem")
	if err := exerciseClient(jeton.Config{TLS: jeton.TLSFiles(ca, file("web", "cert.pem"), file("web", "key.pem"))}); err != nil {
		t.Errorf("with a certificate: %v", err)
	}
	if err := exerciseClient(jeton.Config{TLS: jeton.TLSFiles(ca, "", ""), APIKeyFile: file("app.key")}); err != nil {
		t.Errorf("with a key: %v", err)
	}

	err := exerciseClient(jeton.Config{TLS: jeton.TLSFiles(ca, "", "")})
	if !errors.Is(err, jeton.ErrUnauthenticated) || !strings.Contains(err.Error(), "key") {
		t.Errorf("without credentials: %v", err)
	}

	unknown := jeton.Config{Endpoints: []string{address}, TLS: jeton.TLSFiles(ca, "", ""), APIKey: "unknown", Timeout: 20 * time.Second}
	unauthenticated := must[*jeton.Client](t)(jeton.New(unknown))
	defer unauthenticated.Close()
	view := unauthenticated.Tenant("acme").View(jeton.ViewOptions{})
	if err := view.Fresh(t.Context(), 0); !errors.Is(err, jeton.ErrUnauthenticated) {
		t.Errorf("a view with an unknown key: %v", err)
	}
}
