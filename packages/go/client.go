package jeton

import (
	"context"
	"sync"
	"sync/atomic"
)

// Client calls the nodes of one cluster. It is safe for concurrent use, and concurrent calls share a stream: create one
// for the whole process.
type Client struct {
	hidden
	config Config
	router *router
	// vaults has a *vaultState for each tenant and key.
	vaults sync.Map
	// refreshes counts the upstream tokens that vaults are refreshing. None begins once the client is closing.
	refreshes sync.WaitGroup
	mu        sync.Mutex
	closing   bool
}

// New checks the configuration. The client connects with its first call.
func New(config Config) (*Client, error) {
	checked, err := config.checked()
	if err != nil {
		return nil, err
	}
	return &Client{config: checked, router: newRouter(checked)}, nil
}

// Tenant returns the operations of one tenant. Call [Tenant.Strict] on the result.
func (c *Client) Tenant(name string) *Tenant {
	return &Tenant{client: c, name: name}
}

// Close disconnects the client. Calls that are still waiting fail. If a [Vault] is refreshing an upstream token, Close first
// waits until the answer is stored, since nobody else has it. So call it before the process exits, also after SIGTERM.
func (c *Client) Close() {
	c.mu.Lock()
	c.closing = true
	c.mu.Unlock()
	c.refreshes.Wait()
	ctx, cancel := c.withDeadline(context.Background(), 0)
	defer cancel()
	for _, state := range c.vaults.Range {
		for _, answer := range state.(*vaultState).unsaved.Range {
			_, _ = answer.(*refreshed).save(ctx) // The last chance for an answer that an outage has left over.
		}
	}
	c.router.close()
}

// beginRefresh makes Close wait for c.refreshes.Done. It returns false if the client is closing.
func (c *Client) beginRefresh() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closing {
		c.refreshes.Add(1)
	}
	return !c.closing
}

// Tenant has the operations of one tenant. It is safe for concurrent use.
type Tenant struct {
	hidden
	client *Client
	name   string
	strict bool
}

// Name returns the tenant's name.
func (t *Tenant) Name() string { return t.name }

type requestIDKey struct{}

type requestID struct {
	id [16]byte
	// decided: the cluster has answered a change with this id.
	decided atomic.Bool
}

// WithRequestID names the change that the next call makes. Without it, each call gets a random id. Repeat a call with the id
// of its [Error], and it takes effect only once, whatever became of the first one. Do so within 10 minutes, and for a refresh
// within the grace period. Once the cluster has answered that change, other changes with this context get random ids.
// It doesn't help with [Tenant.CreateFamily], which generates another token
// each time: call that again without an id. The zero id counts as none.
func WithRequestID(ctx context.Context, id [16]byte) context.Context {
	return context.WithValue(ctx, requestIDKey{}, &requestID{id: id})
}

// unnamed removes the id of [WithRequestID], which is for one call, from the context of several.
func unnamed(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestIDKey{}, nil)
}
