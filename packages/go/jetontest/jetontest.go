// Package jetontest starts Jeton nodes for tests, from the binary that the environment variable JETON names. If JETON is not
// set, a test that starts a node is skipped. When a test ends, its nodes are stopped and their data is deleted.
//
// The package works with every released binary, so it does not use "jeton dev --control".
package jetontest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// waitTimeout is how long [Until] waits for its condition. It is long enough for a cluster to start on a busy machine.
const waitTimeout = 2 * time.Minute

// Dev starts one node with the tenant "default", and returns its address. It fails the test if the node does not become ready.
func Dev(t testing.TB) string {
	t.Helper()
	_, output := startProcess(t, "dev", "--listen", "127.0.0.1:0")
	address := regexp.MustCompile(`serves at (127\.0\.0\.1:\d+)`)
	var found []string
	Until(t, "the node serves", func() bool {
		found = address.FindStringSubmatch(output())
		return found != nil
	})
	return found[1]
}

// Cluster is a group of running nodes. Create one with [Start].
type Cluster struct {
	// Endpoints are the client addresses of all nodes.
	Endpoints []string
	nodes     []*exec.Cmd
}

// Start starts count nodes, waits until all are ready, and creates the tenant. It fails the test if a step times out.
func Start(t testing.TB, count int, tenant string) *Cluster {
	t.Helper()
	addresses := freeAddresses(t, 2*count)
	cluster := &Cluster{Endpoints: addresses[:count]}
	peers := addresses[count:]
	for i := range count {
		cluster.nodes = append(cluster.nodes, startServer(t, addresses[i], peers[i], peers))
	}

	for _, endpoint := range cluster.Endpoints {
		Until(t, endpoint+" serves", func() bool {
			var status struct{ Ready bool }
			return callAdmin(endpoint, "ClusterService/GetStatus", struct{}{}, &status) == nil && status.Ready
		})
	}

	Until(t, "the tenant is created", func() bool {
		request := map[string]any{
			"tenant": tenant, "requestId": make([]byte, 16), "settings": map[string]any{"rotationBurst": 1_000_000},
		}
		return callAdmin(cluster.Endpoints[0], "TenantService/CreateTenant", request, &struct{}{}) == nil
	})
	return cluster
}

// Secured starts one node with the configuration file at the path config, for example to enable TLS. It returns the node's
// address without waiting until the node is ready.
func Secured(t testing.TB, config string) string {
	t.Helper()
	addresses := freeAddresses(t, 2)
	startServer(t, addresses[0], addresses[1], addresses[1:], "--config", config)
	return addresses[0]
}

// KillLeader kills the leader with SIGKILL, and returns its address. It fails the test if no leader is elected.
func (c *Cluster) KillLeader(t testing.TB) string {
	t.Helper()
	killed := ""
	Until(t, "the cluster has a leader", func() bool {
		for i, endpoint := range c.Endpoints {
			var status struct{ NodeID, LeaderID string }
			if callAdmin(endpoint, "ClusterService/GetStatus", struct{}{}, &status) == nil && status.NodeID == status.LeaderID {
				_ = c.nodes[i].Process.Kill()
				killed = endpoint
				return true
			}
		}
		return false
	})
	return killed
}

// Until calls the function happened repeatedly until it returns true. After two minutes, Until fails the test with a
// message that includes the description event.
func Until(t testing.TB, event string, happened func() bool) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); !happened(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("this did not happen within %v: %s", waitTimeout, event)
		}
	}
}

// startServer starts one member of a cluster.
func startServer(t testing.TB, client, peer string, peers []string, flags ...string) *exec.Cmd {
	t.Helper()
	command, _ := startProcess(t, append([]string{
		"server", "--data-dir", filepath.Join(t.TempDir(), "data"), "--client-listen", client, "--peer-listen", peer,
		"--bootstrap-expect", fmt.Sprint(len(peers)), "--join", strings.Join(peers, ","),
	}, flags...)...)
	return command
}

// startProcess runs the binary until the test ends or the test process dies. If the test fails, it logs the binary's output.
func startProcess(t testing.TB, arguments ...string) (command *exec.Cmd, output func() string) {
	t.Helper()
	binary := os.Getenv("JETON")
	if binary == "" {
		t.Skip("set JETON to the jeton binary")
	}

	command = exec.Command(binary, arguments...)
	// Remove the test's JETON variables, which would configure the node.
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "JETON") })
	// With JETON_ENDS_WITH_STDIN, the node exits when its standard input closes, even if the test process crashes.
	command.Env = append(command.Env, "JETON_ENDS_WITH_STDIN=1", "TMPDIR="+t.TempDir())

	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	command.Stdout = log
	command.Stderr = log
	output = func() string {
		text, _ := os.ReadFile(log.Name())
		return string(text)
	}

	input, err := command.StdinPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		_ = input.Close()
		_ = command.Process.Kill()
		if _ = command.Wait(); t.Failed() {
			t.Log(output())
		}
	})
	return command, output
}

// freeAddresses returns loopback addresses with unused ports. The ports are below the ephemeral range, so the kernel
// can't assign them to outgoing connections before the nodes start listening.
func freeAddresses(t testing.TB, count int) (addresses []string) {
	for port := 15_000 + rand.IntN(15_000); len(addresses) < count; port++ {
		if port >= 32_000 {
			t.Fatal("no ports are free")
		}
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if listener, err := net.Listen("tcp", address); err == nil {
			_ = listener.Close()
			addresses = append(addresses, address)
		}
	}
	return addresses
}

func callAdmin(endpoint, method string, request, result any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}

	client := http.Client{Timeout: 2 * time.Second}
	response, err := client.Post("http://"+endpoint+"/admin/v1/"+method, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", method, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(result)
}

// Command runs the jeton command line against a node, and returns the JSON object that it prints. The arguments must include
// "-o json". Command fails the test if the command fails or prints anything else.
func Command(t testing.TB, endpoint string, arguments ...string) (result map[string]any) {
	t.Helper()
	command := exec.Command(os.Getenv("JETON"), arguments...)
	command.Env = append(os.Environ(), "JETON_ENDPOINTS="+endpoint)
	output, err := command.Output()
	if err == nil {
		err = json.Unmarshal(output, &result)
	}
	if err != nil {
		t.Fatalf("jeton %s: %v: %s", arguments[0], err, output)
	}
	return result
}
