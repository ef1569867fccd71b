// Command driver lets conformance/run of the repository perform its stories with this client. It checks no argument, so that
// the stories test the client's own checks.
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

// response has the fields of a response. The verbs return nil for a question that is not theirs.
type response map[string]any

type verbs func(context.Context, *jeton.Tenant, question) (response, error)

const firstClient = "first"

var (
	// handles has the clients, leases, views, watches and vaults, by their names.
	handles sync.Map
	// running has the function that cancels a question, by its id.
	running sync.Map
	writing sync.Mutex
)

func main() {
	client, err := jeton.New(jeton.Config{
		Endpoints: []string{os.Getenv("JETON_ENDPOINTS")}, Timeout: 30 * time.Second, OnlyEndpoints: true,
	})
	if err != nil {
		log.Fatal(err)
	}
	handles.Store(firstClient, client)
	// As the manual tells applications to.
	defer client.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	go func() {
		defer stop()
		lines := bufio.NewScanner(os.Stdin)
		for lines.Buffer(nil, 1<<24); lines.Scan(); {
			begin(ctx, lines.Bytes())
		}
	}()
	<-ctx.Done()
}

// begin starts the call that a line asks for.
func begin(ctx context.Context, line []byte) {
	var asked question
	// JSON that doesn't fit the types of the fields is what no Go program can pass.
	if err := json.Unmarshal(line, &asked); err != nil || asked.Misspelt != nil {
		var only struct{ ID int }
		_ = json.Unmarshal(line, &only)
		respond(only.ID, response{"outcome": "untypable"})
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	running.Store(asked.ID, cancel)
	go func() {
		defer running.Delete(asked.ID)
		defer cancel()
		respond(asked.ID, responseTo(ctx, asked))
	}()
}

func respond(id int, it response) {
	it["id"] = id
	writing.Lock()
	defer writing.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(it)
}

func responseTo(ctx context.Context, asked question) response {
	if asked.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, asked.Timeout.duration())
		defer cancel()
	}
	tenant := asked.client().Tenant(asked.Tenant)
	if asked.Strict {
		tenant = tenant.Strict()
	}
	for _, group := range []verbs{ofTokens, ofSessions, ofRecords, ofRevocations, ofLocks, ofViews, ofVaults, ofClients} {
		it, err := group(ctx, tenant, asked)
		if refusal, ok := errors.AsType[*jeton.Refusal](err); ok {
			return response{"outcome": refusal.Code}
		}
		if failed, ok := errors.AsType[*jeton.Error](err); ok {
			return response{"outcome": "error", "reason": failed.Code, "outcome_known": failed.OutcomeKnown, "why": err.Error()}
		}
		if err != nil {
			return response{"outcome": "error", "why": err.Error()}
		}
		if it != nil {
			return it
		}
	}
	return response{"outcome": "unsupported"}
}

func handle[T any](name string) T {
	it, _ := handles.Load(name)
	return it.(T)
}

func (q question) client() *jeton.Client { return handle[*jeton.Client](cmp.Or(q.Via, firstClient)) }
