// Command go-provider is a small OpenID provider. Any number of its processes share the logins, which Jeton stores.
package main

import (
	"flag"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/zitadel/oidc/v3/pkg/op"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/opstorage"
)

func main() {
	listen := flag.String("listen", "127.0.0.1:9000", "the address of this process")
	issuer := flag.String("issuer", "http://127.0.0.1:9000", "the address that clients use, the same for all processes")
	nodes := flag.String("nodes", "127.0.0.1:7401", "client addresses of Jeton's nodes")
	tenant := flag.String("tenant", "default", "the tenant for the logins")
	flag.Parse()

	client, err := jeton.New(jeton.Config{
		Endpoints: strings.Split(*nodes, ","),
		Timeout:   30 * time.Second, // Longer than any failover.
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	storage, err := opstorage.New(client.Tenant(*tenant).Strict(), directory{}, opstorage.Options{
		Secret: []byte(os.Getenv("STORAGE_SECRET")), // For example, the output of: openssl rand -base64 32
	})
	if err != nil {
		log.Fatalf("set STORAGE_SECRET: %v", err)
	}
	provider, err := opstorage.NewProvider(&op.Config{
		CodeMethodS256:           true,
		GrantTypeRefreshToken:    true,
		DefaultLogoutRedirectURI: "/",
		DeviceAuthorization: op.DeviceAuthorizationConfig{
			Lifetime: 10 * time.Minute, PollInterval: 5 * time.Second, UserFormPath: "/device", UserCode: op.UserCodeBase20,
		},
	}, storage, op.StaticIssuer(*issuer), op.WithAllowInsecure()) // Only for issuers without https, as here.
	if err != nil {
		log.Fatal(err)
	}

	pages := pages{storage, op.AuthCallbackURL(provider)}
	mux := http.NewServeMux()
	mux.Handle("/", provider)
	mux.HandleFunc("/login", op.NewIssuerInterceptor(provider.IssuerFromRequest).HandlerFunc(pages.login))
	mux.HandleFunc("/device", pages.device)
	listener, err := net.Listen("tcp", *listen)
	if err != nil {
		log.Fatal(err)
	}
	log.Printf("serving at http://%s", listener.Addr())
	log.Fatal(http.Serve(listener, mux))
}
