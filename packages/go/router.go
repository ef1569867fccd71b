package jeton

import (
	"context"
	"encoding/hex"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// unreachableFor is how long the client avoids an address to which it was sent, and at which nobody answered.
	unreachableFor = 5 * time.Second
	// logEvery limits the lines about one node.
	logEvery = 5 * time.Second
)

// router chooses the node for each operation, and decides when to leave it.
//
// One node is current, and all operations go there, so that one stream carries them. When its connection breaks or it can't
// serve, the node whose last failure is the oldest becomes current; connections that still work are kept. An operation whose
// failure names the leader goes there alone. The scout moves the client to a node that is near.
//
// A failure could be forged between client and node. So the client follows one only to a configured address, or to that
// of a member in the status of a node that it already uses.
type router struct {
	config Config
	// ctx ends when the client is closed, and all connections with it.
	ctx   context.Context
	close context.CancelFunc
	// connecting has a value while one caller connects for all that wait.
	connecting chan struct{}
	scouting   sync.Once
	// cluster has the id that a configured endpoint reported last, in hexadecimal digits.
	cluster atomic.Value

	mu      sync.Mutex
	current *node
	nodes   map[string]*node
	// known has the configured addresses, and after them those of other members, unless the client must not use these.
	known                           []string
	failedAt, loggedAt, unreachable map[string]time.Time
	distances                       map[string]distance
}

func newRouter(config Config) *router {
	ctx, stop := context.WithCancel(context.Background())
	// Clients spread over all nodes.
	all := config.Endpoints
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return &router{
		config:      config,
		ctx:         ctx,
		close:       stop,
		connecting:  make(chan struct{}, 1),
		nodes:       map[string]*node{},
		known:       all,
		failedAt:    map[string]time.Time{},
		loggedAt:    map[string]time.Time{},
		unreachable: map[string]time.Time{},
		distances:   map[string]distance{},
	}
}

// find returns the node at the leader's address, if that is given and answers, else the current one or the next that answers.
func (r *router) find(ctx context.Context, leader string) (*node, *failure) {
	if leader != "" {
		// If nobody answers there, half of the time remains for others.
		deadline, _ := ctx.Deadline()
		half, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
		if found := r.visit(half, leader); found != nil {
			return found, nil
		}
	} else if found := r.usable(); found != nil {
		return found, nil
	}
	if !r.lock(ctx) {
		return nil, unsent("no endpoint answered in time")
	}
	var found *node
	connected := make(chan *failure, 1)
	// This continues when the caller's time is over. Otherwise calls with short deadlines would never connect.
	go func() {
		defer r.unlock()
		var failed *failure
		found, failed = r.connect()
		connected <- failed
	}()
	select {
	case failed := <-connected:
		return found, failed
	case <-ctx.Done():
		return nil, unsent("no endpoint answered in time")
	}
}

// connect returns the current node, or the next one that answers. The caller has the lock.
func (r *router) connect() (*node, *failure) {
	if found := r.usable(); found != nil {
		return found, nil
	}
	var whys []string
	var refused *failure
	for _, endpoint := range r.endpoints() {
		found, failed := r.open(r.ctx, endpoint)
		if failed == nil {
			r.replace(nil, found)
			r.scouting.Do(func() { go r.scout() })
			return found, nil
		}
		r.avoid(endpoint, failed)
		if failed.refusedTo() {
			refused = failed
		}
		whys = append(whys, endpoint+": "+failed.message)
	}
	if refused != nil {
		return nil, refused
	}
	return nil, unsent(strings.Join(whys, "; "))
}

// usable returns the current node. If its connection has broken, there is none.
func (r *router) usable() *node {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current != nil && !r.current.isOpen() {
		r.distances[r.current.origin] = noDistance()
		r.current = nil
	}
	return r.current
}

// replace makes a node current, unless the current one has changed meanwhile.
func (r *router) replace(before, after *node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == before {
		r.current = after
	}
}

// leave makes another node current, if this one is.
func (r *router) leave(n *node, why *failure) {
	r.avoid(n.origin, why)
	r.mu.Lock()
	r.distances[n.origin] = noDistance()
	r.mu.Unlock()
	r.replace(n, nil)
}

// avoid makes a node the last choice, and logs why.
func (r *router) avoid(origin string, why *failure) {
	r.mu.Lock()
	r.failedAt[origin] = time.Now()
	isNews := time.Since(r.loggedAt[origin]) >= logEvery && r.ctx.Err() == nil
	if isNews {
		r.loggedAt[origin] = time.Now()
	}
	r.mu.Unlock()
	if isNews {
		slog.Warn("jeton: leaving a node", "node", origin, "cause", why.message)
	}
}

func (r *router) lock(ctx context.Context) bool {
	select {
	case r.connecting <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (r *router) unlock() { <-r.connecting }

// endpoints returns all known addresses, in the order in which to try them.
func (r *router) endpoints() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedStableFunc(slices.Values(r.known), func(a, b string) int { return r.failedAt[a].Compare(r.failedAt[b]) })
}

// open returns the connection to an address, and makes one if necessary. The caller has the lock.
func (r *router) open(ctx context.Context, origin string) (*node, *failure) {
	r.mu.Lock()
	known := r.nodes[origin]
	r.mu.Unlock()
	if known != nil && known.isOpen() {
		return known, nil
	}
	made, err := r.newNode(r.ctx, origin)
	if err != nil {
		return nil, unsent(err.Error())
	}
	ctx, cancel := context.WithTimeout(ctx, r.config.ConnectTimeout)
	defer cancel()
	var failed *failure
	if made.pipe, failed = openPipe(ctx, made); failed != nil {
		return nil, failed
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodes[origin] = made
	return made, nil
}

// visit returns the node at an address that [router.follow] has allowed, or nil if nobody answers there.
func (r *router) visit(ctx context.Context, origin string) *node {
	if !r.lock(ctx) {
		return nil
	}
	defer r.unlock()
	found, failed := r.open(ctx, origin)
	if failed != nil && ctx.Err() == nil { // Too little time says nothing about the node.
		r.mu.Lock()
		defer r.mu.Unlock()
		r.unreachable[origin] = time.Now().Add(unreachableFor)
		r.distances[origin] = noDistance()
	}
	return found
}

// follow returns the address that a node's failure or the scout names, or nothing if the client must not go there.
func (r *router) follow(address string, from *node) string {
	to, err := originOf(address, r.config.TLS != nil)
	r.mu.Lock()
	defer r.mu.Unlock()
	// A node that names itself may be about to step down: asking it again needs a pause.
	if err != nil || to == from.origin || time.Now().Before(r.unreachable[to]) || !slices.Contains(r.known, to) {
		return ""
	}
	return to
}

// learn asks a node for the members' addresses, and returns the leader's.
func (r *router) learn(from *node) (leader string) {
	ctx, cancel := context.WithTimeout(from.ctx, r.config.ConnectTimeout)
	defer cancel()
	found, err := from.status(ctx)
	if err != nil || len(found.Members) == 0 {
		return ""
	}
	known := slices.Clone(r.config.Endpoints)
	for _, member := range found.Members {
		origin, err := originOf(member.ClientAddress, r.config.TLS != nil)
		if err == nil && !r.config.OnlyEndpoints && !slices.Contains(known, origin) && len(known) < endpointsMax {
			known = append(known, origin)
		}
		if member.NodeID == found.LeaderID {
			leader = origin
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if id := hex.EncodeToString(found.ClusterID); slices.Contains(r.config.Endpoints, from.origin) {
		r.cluster.Store(id)
	} else if id != r.cluster.Load() {
		return ""
	}
	r.known = known
	return leader
}

// renews returns whether a node has rejected a key that was replaced since. Then the client connects anew.
func (r *router) renews(n *node, failed *failure) bool {
	if failed.reason != ErrUnauthenticated {
		return false
	}
	if now, err := r.config.authorization(n.origin); err != nil || now == n.authorization {
		return false
	}
	n.close()
	return true
}
