// Package jetontest starts real nodes for tests, from the binary that the environment variable JETON names. Without it, the
// tests are skipped. Nodes and their data go with the test.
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

// patience is for a cluster on a busy machine.
const patience = 2 * time.Minute

// Dev starts a node for development, whose tenant is called default. It returns the address.
func Dev(t testing.TB) string {
	t.Helper()
	_, output := start(t, "dev", "--listen", "127.0.0.1:0")
	address := regexp.MustCompile(`serves at (127\.0\.0\.1:\d+)`)
	var found []string
	Until(t, "the node serves", func() bool {
		found = address.FindStringSubmatch(output())
		return found != nil
	})
	return found[1]
}

// Cluster is a cluster of several nodes.
type Cluster struct {
	// Endpoints are the client addresses of all nodes.
	Endpoints []string
	nodes     []*exec.Cmd
}

// Start starts so many nodes, creates a tenant, and waits until all serve.
func Start(t testing.TB, count int, tenant string) *Cluster {
	t.Helper()
	ports := freePorts(t, 2*count)
	cluster, peers := &Cluster{Endpoints: ports[:count]}, ports[count:]
	for i := range count {
		cluster.nodes = append(cluster.nodes, serve(t, ports[i], peers[i], peers))
	}
	for _, endpoint := range cluster.Endpoints {
		Until(t, endpoint+" serves", func() bool {
			var status struct{ Ready bool }
			return ask(endpoint, "ClusterService/GetStatus", struct{}{}, &status) == nil && status.Ready
		})
	}
	Until(t, "the tenant is created", func() bool {
		request := map[string]any{
			"tenant": tenant, "requestId": make([]byte, 16), "settings": map[string]any{"rotationBurst": 1_000_000},
		}
		return ask(cluster.Endpoints[0], "TenantService/CreateTenant", request, &struct{}{}) == nil
	})
	return cluster
}

// Secured starts one node with a configuration file, for example with TLS, and returns its address. It doesn't wait for it.
func Secured(t testing.TB, config string) string {
	t.Helper()
	ports := freePorts(t, 2)
	serve(t, ports[0], ports[1], ports[1:], "--config", config)
	return ports[0]
}

// KillLeader kills the leading node with SIGKILL, and returns its address.
func (c *Cluster) KillLeader(t testing.TB) string {
	t.Helper()
	killed := ""
	Until(t, "the cluster has a leader", func() bool {
		for i, endpoint := range c.Endpoints {
			var status struct{ NodeID, LeaderID string }
			if ask(endpoint, "ClusterService/GetStatus", struct{}{}, &status) == nil && status.NodeID == status.LeaderID {
				_ = c.nodes[i].Process.Kill()
				killed = endpoint
				return true
			}
		}
		return false
	})
	return killed
}

// Until waits for an event. It fails the test if that doesn't happen.
func Until(t testing.TB, event string, happened func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !happened(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("this did not happen within %v: %s", patience, event)
		}
	}
}

// serve starts one member of a cluster.
func serve(t testing.TB, client, peer string, peers []string, more ...string) *exec.Cmd {
	t.Helper()
	command, _ := start(t, append([]string{
		"server", "--data-dir", filepath.Join(t.TempDir(), "data"), "--client-listen", client, "--peer-listen", peer,
		"--bootstrap-expect", fmt.Sprint(len(peers)), "--join", strings.Join(peers, ","),
	}, more...)...)
	return command
}

// start starts a process that ends with the test, however that ends. If the test fails, it shows what the process has printed.
func start(t testing.TB, arguments ...string) (command *exec.Cmd, output func() string) {
	t.Helper()
	binary := os.Getenv("JETON")
	if binary == "" {
		t.Skip("set JETON to the jeton binary")
	}
	command = exec.Command(binary, arguments...)
	// What configures the test must not configure the node.
	command.Env = slices.DeleteFunc(os.Environ(), func(it string) bool { return strings.HasPrefix(it, "JETON") })
	command.Env = append(command.Env, "JETON_ENDS_WITH_STDIN=1")
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = log.Close() }()
	command.Stdout, command.Stderr = log, log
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

// freePorts returns loopback addresses below the ports of outgoing connections, which could take them meanwhile.
func freePorts(t testing.TB, count int) (addresses []string) {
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

func ask(endpoint, method string, question, answer any) error {
	body, err := json.Marshal(question)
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
	return json.NewDecoder(response.Body).Decode(answer)
}

// Command runs the command line against a node, and returns the JSON object that it prints.
func Command(t testing.TB, endpoint string, arguments ...string) (answer map[string]any) {
	t.Helper()
	command := exec.Command(os.Getenv("JETON"), arguments...)
	command.Env = append(os.Environ(), "JETON_ENDPOINTS="+endpoint)
	output, err := command.Output()
	if err == nil {
		err = json.Unmarshal(output, &answer)
	}
	if err != nil {
		t.Fatalf("jeton %s: %v: %s", arguments[0], err, output)
	}
	return answer
}
