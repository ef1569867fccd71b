package main

import (
	"bufio"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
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

// buildProvider returns the provider's binary.
func buildProvider(t *testing.T) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "provider")
	if output, err := exec.Command("go", "build", "-o", binary, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return binary
}

// startProvider starts a process of the provider, and returns its address.
func startProvider(t *testing.T, binary string, cluster *jetontest.Cluster, more ...string) string {
	t.Helper()
	arguments := []string{"-listen", "127.0.0.1:0", "-nodes", strings.Join(cluster.Endpoints, ","), "-tenant", "acme"}
	process := exec.Command(binary, append(arguments, more...)...)
	process.Env = append(os.Environ(), "STORAGE_SECRET=the same secret in all processes")
	output, err := process.StderrPipe()
	if err == nil {
		err = process.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = process.Process.Kill()
		_ = process.Wait()
	})
	lines := bufio.NewScanner(output)
	for lines.Scan() {
		if _, address, ok := strings.Cut(lines.Text(), "serving at "); ok {
			go func() {
				for lines.Scan() {
					t.Log(lines.Text())
				}
			}()
			return address
		}
	}
	t.Fatal("the provider ended")
	return ""
}

func post(t *testing.T, address string, form url.Values) (status int, answer map[string]string) {
	response, err := http.PostForm(address, form)
	if err != nil {
		t.Error(err)
		return 0, nil
	}
	defer func() { _ = response.Body.Close() }()
	var fields map[string]any
	_ = json.NewDecoder(response.Body).Decode(&fields)
	answer = map[string]string{}
	for name, value := range fields {
		answer[name], _ = value.(string)
	}
	return response.StatusCode, answer
}

func refresh(t *testing.T, provider, token string) (int, map[string]string) {
	return post(t, provider+"/oauth/token", url.Values{
		"client_id": {"tv"}, "grant_type": {"refresh_token"}, "refresh_token": {token},
	})
}

// logIn logs anna in with a browser, and exchanges the code at another process.
func logIn(t *testing.T, one, other string) {
	t.Helper()
	cookies, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	browser := &http.Client{Jar: cookies, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	follow := func(response *http.Response, err error) *url.URL {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close()
		location, err := response.Location()
		if err != nil {
			t.Fatalf("%s leads nowhere: %s", response.Request.URL.Path, response.Status)
		}
		return location
	}
	const verifier = "a verifier that has more than forty-three characters"
	challenge := sha256.Sum256([]byte(verifier))
	page := follow(browser.Get(one + "/authorize?" + url.Values{
		"client_id": {"web"}, "response_type": {"code"}, "redirect_uri": {"http://127.0.0.1:1234/callback"}, "scope": {"openid"},
		"code_challenge": {base64.RawURLEncoding.EncodeToString(challenge[:])}, "code_challenge_method": {"S256"},
	}.Encode()))
	form := url.Values{"name": {"anna"}, "password": {"banana"}}
	if wrong, err := browser.PostForm(page.String(), form); err != nil || wrong.StatusCode != http.StatusUnauthorized {
		t.Errorf("a wrong password: %v, %v", wrong, err)
	}
	form.Set("password", "apple")
	callback := follow(browser.PostForm(page.String(), form))
	back := follow(browser.Get(other + callback.RequestURI()))
	status, tokens := post(t, other+"/oauth/token", url.Values{
		"client_id": {"web"}, "grant_type": {"authorization_code"}, "code": {back.Query().Get("code")},
		"redirect_uri": {"http://127.0.0.1:1234/callback"}, "code_verifier": {verifier},
	})
	if status != http.StatusOK || tokens["id_token"] == "" {
		t.Errorf("the code is exchanged for %d: %s", status, tokens["error"])
	}
}

func TestProvider(t *testing.T) {
	cluster := jetontest.Start(t, 3, "acme")
	binary := buildProvider(t)
	one, other := startProvider(t, binary, cluster), startProvider(t, binary, cluster)

	logIn(t, one, other)

	// The commands of the README log a device in.
	commands := strings.NewReplacer("http://127.0.0.1:9000", one, "http://127.0.0.1:9001", other).Replace(readme(t))
	output, err := exec.Command("bash", "-euo", "pipefail", "-c", commands+"\necho \"$OLD\"").Output()
	printed := strings.Fields(string(output))
	if err != nil || len(printed) != 3 || printed[0] != printed[1] || !strings.HasPrefix(printed[0], "jrt_") {
		t.Fatalf("the README's commands: %v, %d tokens", err, len(printed))
	}
	current := printed[0]

	// Refresh one token 64 times, through two processes. After the first response, kill the leader and
	// start the second half of the requests.
	var all sync.WaitGroup
	var answered sync.Once
	isAnswered, isKilled := make(chan struct{}), make(chan struct{})
	successors := make(chan map[string]string, 64)
	for i := range 64 {
		all.Go(func() {
			if i >= 32 {
				<-isKilled
			}
			status, tokens := refresh(t, []string{one, other}[i%2], current)
			if status != http.StatusOK {
				t.Errorf("%d: %s", status, tokens["error"])
			}
			successors <- tokens
			answered.Do(func() { close(isAnswered) })
		})
	}
	<-isAnswered
	killed := cluster.KillLeader(t)
	close(isKilled)
	all.Wait()
	close(successors)
	next := <-successors
	for tokens := range successors {
		if tokens["refresh_token"] != next["refresh_token"] {
			t.Fatal("the token has two successors")
		}
	}
	client, err := jeton.New(jeton.Config{Endpoints: cluster.Endpoints, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	tenant := client.Tenant("acme").Strict()
	family, err := tenant.FamilyOf(t.Context(), jeton.Token(next["refresh_token"]))
	if err != nil || family.Generation != 2 || family.Dead != nil {
		t.Fatalf("%v: the chain has %d generations", err, family.Generation)
	}
	t.Logf("64 refreshes succeeded on one chain, while the leader %s was killed", killed)

	// An attacker presents the first token after its grace period.
	change := jeton.FamilyChange{Version: family.Version, Grace: new(time.Duration(0))}
	if _, err := tenant.UpdateFamily(t.Context(), family.ID, change); err != nil {
		t.Fatal(err)
	}
	if status, answer := refresh(t, other, printed[2]); status != http.StatusBadRequest || answer["error"] != "invalid_grant" {
		t.Errorf("the thief gets %d: %s", status, answer["error"])
	}
	if status, answer := refresh(t, one, next["refresh_token"]); status != http.StatusBadRequest || answer["error"] != "invalid_grant" {
		t.Errorf("the login goes on: %d %s", status, answer["error"])
	}
	request, err := http.NewRequest(http.MethodGet, one+"/userinfo", nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Authorization", "Bearer "+next["access_token"])
	response, err := http.DefaultClient.Do(request)
	if err != nil || response.StatusCode != http.StatusForbidden {
		t.Errorf("the access token is still accepted: %v, %v", response, err)
	}
	t.Log("the stolen token ended the login, with its access tokens")
}

// readme returns the commands of the README.
func readme(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), "```sh\n")
	commands, _, found := strings.Cut(rest, "```")
	if !found {
		t.Fatal("the README has no commands")
	}
	return commands
}
