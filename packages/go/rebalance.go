package jeton

import (
	"cmp"
	"context"
	"slices"
	"time"
)

const (
	// rebalanceInterval is how often the client checks whether it should switch to another node.
	rebalanceInterval = time.Second
	// discoveryInterval is the longest time between refreshes of the cluster's member list.
	discoveryInterval = 10 * time.Second
	// An endpoint's latency is measured every measureInterval, or after measureRetryInterval if the endpoint has
	// failed.
	measureInterval      = time.Minute
	measureRetryInterval = 2 * time.Second
	// latencyTolerance defines which endpoints count as nearby: those whose round-trip time exceeds the fastest endpoint's
	// by at most this much.
	latencyTolerance = 5 * time.Millisecond
)

// latency is the state of an endpoint's round-trip measurement.
type latency struct {
	// roundTrip is 0 if the endpoint has failed or has not been measured.
	roundTrip   time.Duration
	dueAt       time.Time
	isMeasuring bool
}

// rebalanceLoop periodically discovers members and moves the client to the best node. It runs in the background until the
// client is closed.
func (r *router) rebalanceLoop() {
	alwaysUsesLeader := r.config.PreferLeader == Always
	needsLeader := alwaysUsesLeader || r.config.PreferLeader == Auto && len(r.config.Endpoints) > 1

	var nextDiscoveryAt time.Time
	for pause := time.Duration(0); sleep(r.ctx, pause); pause = rebalanceInterval {
		current := r.currentNode()
		target := ""
		if current == nil {
			continue
		}

		if !alwaysUsesLeader && !slices.Equal(r.config.Endpoints, []string{current.origin}) {
			r.startMeasurements()
		}
		if needsLeader || !r.config.OnlyEndpoints && time.Now().After(nextDiscoveryAt) {
			if target = r.discoverMembers(current); target != "" {
				nextDiscoveryAt = time.Now().Add(discoveryInterval)
			}
		}

		if !alwaysUsesLeader {
			target = r.chooseEndpoint(current.origin, target)
		}
		if target = r.redirectTarget(target, current); target == "" {
			continue
		}
		if connection := r.connectTo(r.ctx, target); connection != nil {
			r.swapCurrent(current, connection) // No effect if a failover has happened meanwhile.
		}
	}
}

// chooseEndpoint returns the endpoint to use. It prefers the leader and then the current node, provided that their
// latency is within latencyTolerance of the lowest. Otherwise it returns the endpoint with the lowest latency.
func (r *router) chooseEndpoint(current, leader string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	roundTrip := func(origin string) time.Duration { return r.latencies[origin].roundTrip }

	measured := slices.DeleteFunc(slices.Clone(r.config.Endpoints), func(origin string) bool { return roundTrip(origin) == 0 })
	if len(measured) == 0 || roundTrip(current) == 0 && r.latencies[current].isMeasuring {
		return current
	}

	nearest := slices.MinFunc(measured, func(a, b string) int { return cmp.Compare(roundTrip(a), roundTrip(b)) })
	isNear := func(origin string) bool {
		return roundTrip(origin) > 0 && roundTrip(origin) <= roundTrip(nearest)+latencyTolerance
	}
	switch {
	case isNear(leader) && r.config.PreferLeader != Never:
		return leader
	case isNear(current):
		return current
	}
	return nearest
}

// startMeasurements starts a latency measurement for each endpoint whose measurement interval has elapsed.
func (r *router) startMeasurements() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, origin := range r.config.Endpoints {
		before := r.latencies[origin]
		if before.isMeasuring || time.Now().Before(before.dueAt) {
			continue
		}

		before.isMeasuring = true
		r.latencies[origin] = before
		go func() {
			measured := r.measure(origin)
			r.mu.Lock()
			defer r.mu.Unlock()
			if r.latencies[origin] == before { // Discard the result if the node failed during the measurement.
				r.latencies[origin] = measured
			}
		}()
	}
}

// measure sends three status requests to a node over a new connection, and returns the lowest round-trip time. A single
// request would overstate the latency, because the first request includes the handshake.
func (r *router) measure(origin string) latency {
	ctx, cancel := context.WithTimeout(r.ctx, r.config.ConnectTimeout+r.config.AttemptTimeout)
	defer cancel()
	n, err := r.newNode(ctx, origin)
	if err != nil {
		return unknownLatency()
	}

	var times [3]time.Duration
	for i := range times {
		start := time.Now()
		if nodeStatus, err := n.status(ctx); err != nil || !nodeStatus.Ready {
			return unknownLatency()
		}
		times[i] = time.Since(start)
	}

	// Report at least 1 ns: a coarse clock may measure 0, which would mean that the latency is unknown.
	return latency{roundTrip: max(1, slices.Min(times[:])), dueAt: time.Now().Add(measureInterval)}
}

func unknownLatency() latency { return latency{dueAt: time.Now().Add(measureRetryInterval)} }
