// Command driver runs the test scenarios (stories) of conformance/run against the Go client. It doesn't validate
// arguments, so that the stories exercise the client's own validation.
package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// response is the JSON reply to a command. A command handler returns a nil response to pass the command on to the next
// handler.
type response map[string]any

type commandHandler func(context.Context, *jeton.Tenant, command) (response, error)

const firstClient = "first"

var (
	// handles maps names to open clients, leases, views, watches and vaults.
	handles sync.Map
	// cancelFuncs maps the id of each running command to its cancel function.
	cancelFuncs sync.Map
	stdoutMu    sync.Mutex
)

func main() {
	client, err := jeton.New(jeton.Config{
		Endpoints: []string{os.Getenv("JETON_ENDPOINTS")}, Timeout: 30 * time.Second, OnlyEndpoints: true,
	})
	if err != nil {
		log.Fatal(err)
	}
	handles.Store(firstClient, client)

	// Close the client on SIGTERM too, so that the tokens of vault refreshes in progress are stored before the exit.
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	go func() {
		defer stop()
		lines := bufio.NewScanner(os.Stdin)
		for lines.Buffer(nil, 1<<24); lines.Scan(); {
			startCommand(ctx, lines.Bytes())
		}
	}()
	<-ctx.Done()
}

// startCommand parses one input line, and runs its command in a new goroutine.
func startCommand(ctx context.Context, line []byte) {
	var cmd command
	// Some scenarios send misspelt fields or values of the wrong type. The Go compiler would reject such arguments, so
	// the driver responds without calling the client.
	if err := json.Unmarshal(line, &cmd); err != nil || cmd.Misspelt != nil {
		var idOnly struct{ ID int }
		_ = json.Unmarshal(line, &idOnly)
		respond(idOnly.ID, response{"outcome": "untypable"})
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	cancelFuncs.Store(cmd.ID, cancel)
	go func() {
		defer cancelFuncs.Delete(cmd.ID)
		defer cancel()
		respond(cmd.ID, runCommand(ctx, cmd))
	}()
}

func respond(id int, value response) {
	value["id"] = id
	stdoutMu.Lock()
	defer stdoutMu.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(value)
}

func runCommand(ctx context.Context, cmd command) response {
	if cmd.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cmd.Timeout.duration())
		defer cancel()
	}

	tenant := cmd.client().Tenant(cmd.Tenant)
	if cmd.Strict {
		tenant = tenant.Strict()
	}

	for _, handler := range []commandHandler{handleTokens, handleSessions, handleRecords, handleRevocations, handleLocks, handleViews, handleVaults, handleClients} {
		value, err := handler(ctx, tenant, cmd)
		if refusal, ok := errors.AsType[*jeton.Refusal](err); ok {
			return response{"outcome": refusal.Code}
		}
		if callErr, ok := errors.AsType[*jeton.Error](err); ok {
			return response{"outcome": "error", "reason": callErr.Code, "outcome_known": callErr.OutcomeKnown, "why": err.Error()}
		}
		if err != nil {
			return response{"outcome": "error", "why": err.Error()}
		}
		if value != nil {
			return value
		}
	}
	return response{"outcome": "unsupported"}
}

func lookUpHandle[T any](name string) T {
	value, _ := handles.Load(name)
	return value.(T)
}

func (q command) client() *jeton.Client {
	return lookUpHandle[*jeton.Client](cmp.Or(q.Via, firstClient))
}
