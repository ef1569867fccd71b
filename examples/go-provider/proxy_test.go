package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

// refreshAfter is the age at which oauth2-proxy refreshes a session. It must exceed the duration of
// the requests that wait for the refresh.
const refreshAfter = 5 * time.Second

// proxy is a running instance of oauth2-proxy.
type proxy struct{ address, log string }

// startProxy starts an instance, and waits until it reaches the cluster. `packages/go/try-oauth2-proxy` names the binary.
func startProxy(t *testing.T, provider string, options ...string) proxy {
	t.Helper()
	binary := os.Getenv("OAUTH2_PROXY")
	listen := freeAddress(t)
	it := proxy{"http://" + listen, filepath.Join(t.TempDir(), "log")}
	output, err := os.Create(it.log)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = output.Close() }()
	process := exec.Command(binary, append([]string{
		"--http-address=" + listen, "--upstream=static://200", "--email-domain=*", "--skip-provider-button",
		"--provider=oidc", "--oidc-issuer-url=" + provider, "--client-id=web", "--client-secret-file=/dev/null",
		"--code-challenge-method=S256", "--scope=openid offline_access", "--oidc-email-claim=sub",
		"--backend-logout-url=" + provider + "/end_session?id_token_hint={id_token}",
		"--cookie-secret=the same 32 bytes in all of them", "--cookie-secure=false",
		"--session-store-type=redis", fmt.Sprintf("--cookie-refresh=%v", refreshAfter),
	}, options...)...)
	process.Stdout, process.Stderr = output, output
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = process.Wait()
	}()
	t.Cleanup(func() {
		_ = process.Process.Kill()
		<-ended
		if t.Failed() {
			t.Log(it.printed(t))
		}
	})
	jetontest.Until(t, "oauth2-proxy is ready", func() bool {
		select {
		case <-ended:
			t.Fatal("oauth2-proxy ended")
		default:
		}
		response, err := http.Get(it.address + "/ready")
		if err != nil {
			return false
		}
		_ = response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
	return it
}

// printed returns the log.
func (p proxy) printed(t *testing.T) string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		t.Error(err)
	}
	return string(text)
}

func freeAddress(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	return listener.Addr().String()
}

// TestOAuth2Proxy runs the real program in two instances. Its sessions are in a cluster.
func TestOAuth2Proxy(t *testing.T) {
	if os.Getenv("OAUTH2_PROXY") == "" {
		t.Skip("packages/go/try-oauth2-proxy runs it")
	}
	cluster := jetontest.Start(t, 3, "acme")
	listen := freeAddress(t)
	provider := startProvider(t, buildProvider(t), cluster, "-listen", listen, "-issuer", "http://"+listen)
	options := []string{"--redis-use-sentinel", "--redis-sentinel-master-name=jeton", "--redis-username=acme", "--redis-password=any"}
	for _, node := range cluster.Endpoints {
		options = append(options, "--redis-sentinel-connection-urls=redis://"+node)
	}
	one, other := startProxy(t, provider, options...), startProxy(t, provider, options...)

	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Jar: jar}
	// get follows redirects, and returns the final status, URL and body.
	get := func(browser *http.Client, address string) (status int, at *url.URL, text string) {
		response, err := browser.Get(address)
		if err != nil {
			t.Error(err)
			return 0, new(url.URL), ""
		}
		defer func() { _ = response.Body.Close() }()
		body, err := io.ReadAll(response.Body)
		if err != nil {
			t.Error(err)
		}
		return response.StatusCode, response.Request.URL, string(body)
	}

	_, page, _ := get(browser, one.address+"/private")
	response, err := browser.PostForm(page.String(), url.Values{"name": {"anna"}, "password": {"apple"}})
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	loggedIn := time.Now()
	if at := response.Request.URL.String(); response.StatusCode != http.StatusOK || at != one.address+"/private" {
		t.Fatalf("after the login the browser is at %s: %s", at, response.Status)
	}

	if status, _, text := get(browser, other.address+"/oauth2/userinfo"); status != http.StatusOK || !strings.Contains(text, `"anna"`) {
		t.Fatalf("the other instance doesn't know the session: %d %s", status, text)
	}
	t.Log("the other instance found the session")

	killed := cluster.KillLeader(t)
	if status, _, text := get(browser, other.address+"/oauth2/auth"); status != http.StatusAccepted {
		t.Fatalf("the session went with a node: %d %s", status, text)
	}
	t.Logf("the session survived the leader %s", killed)

	// All these requests find a session that is too old.
	jetontest.Until(t, "the session must be refreshed", func() bool { return time.Since(loggedIn) > refreshAfter+time.Second })
	begun := time.Now()
	var all sync.WaitGroup
	for i := range 32 {
		all.Go(func() {
			if status, _, text := get(browser, []proxy{one, other}[i%2].address+"/oauth2/auth"); status != http.StatusAccepted {
				t.Errorf("during the refresh: %d %s", status, text)
			}
		})
	}
	all.Wait()
	took := time.Since(begun)
	if count := strings.Count(one.printed(t)+other.printed(t), "Refreshing session"); count != 1 {
		t.Errorf("the session was refreshed %d times", count)
	}
	client, err := jeton.New(jeton.Config{Endpoints: cluster.Endpoints, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	login := func() (family jeton.Family) {
		for found, err := range client.Tenant("acme").Strict().ListFamilies(t.Context(), jeton.FamilyFilter{Subject: "anna"}) {
			if err != nil {
				t.Fatal(err)
			}
			family = found
		}
		return family
	}
	if family := login(); family.Generation != 1 {
		t.Errorf("the provider exchanged %d refresh tokens", family.Generation)
	}
	t.Logf("32 requests refreshed the session once, in %v", took)

	// A thief has a copy of the cookie.
	copied, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	home, err := url.Parse(one.address)
	if err != nil {
		t.Fatal(err)
	}
	copied.SetCookies(home, jar.Cookies(home))
	thief := &http.Client{Jar: copied}
	if status, _, _ := get(thief, other.address+"/oauth2/auth"); status != http.StatusAccepted {
		t.Errorf("the copied cookie isn't accepted: %d", status)
	}
	get(browser, one.address+"/oauth2/sign_out")
	for _, it := range []proxy{one, other} {
		if status, _, _ := get(thief, it.address+"/oauth2/auth"); status != http.StatusUnauthorized {
			t.Errorf("after the logout, the copied cookie gets %d", status)
		}
	}
	if family := login(); family.Dead == nil && family.ID != (jeton.FamilyID{}) {
		t.Error("the provider's login goes on after the logout")
	}
	t.Log("the logout ended the session at both instances, and the login at the provider")
}
