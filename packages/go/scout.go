package jeton

import (
	"cmp"
	"context"
	"slices"
	"time"
)

const (
	// scoutEvery is how often the client chooses its node, and learnEvery how often it at least looks up the members.
	scoutEvery = time.Second
	learnEvery = 10 * time.Second
	// An endpoint is measured again after measureEvery, or after measureAgain if it has no distance.
	measureEvery = time.Minute
	measureAgain = 2 * time.Second
	// nearWithin is how much farther than the nearest endpoint another one may be, and still count as near.
	nearWithin = 5 * time.Millisecond
)

// distance is what the client knows about how far an endpoint is.
type distance struct {
	// roundTrip is 0 if the endpoint has no distance.
	roundTrip   time.Duration
	dueAt       time.Time
	isMeasuring bool
}

// scout looks up the members, and moves the client to the best node, until the client is closed. No call waits for it.
func (r *router) scout() {
	always := r.config.PreferLeader == Always
	needsLeader := always || r.config.PreferLeader == Auto && len(r.config.Endpoints) > 1
	var learnAt time.Time
	for pause := time.Duration(0); sleep(r.ctx, pause); pause = scoutEvery {
		from, to := r.usable(), ""
		if from == nil {
			continue
		}
		if !always && !slices.Equal(r.config.Endpoints, []string{from.origin}) {
			r.survey()
		}
		if needsLeader || !r.config.OnlyEndpoints && time.Now().After(learnAt) {
			if to = r.learn(from); to != "" {
				learnAt = time.Now().Add(learnEvery)
			}
		}
		if !always {
			to = r.choose(from.origin, to)
		}
		if to = r.follow(to, from); to == "" {
			continue
		}
		if found := r.visit(r.ctx, to); found != nil {
			r.replace(from, found) // Unless the client has left that node meanwhile, for a reason that the scout doesn't know.
		}
	}
}

// choose returns the leader if that is near, else the current node if that is near, else the nearest endpoint.
func (r *router) choose(current, leader string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	roundTrip := func(origin string) time.Duration { return r.distances[origin].roundTrip }
	measured := slices.DeleteFunc(slices.Clone(r.config.Endpoints), func(it string) bool { return roundTrip(it) == 0 })
	if len(measured) == 0 || roundTrip(current) == 0 && r.distances[current].isMeasuring {
		return current
	}
	nearest := slices.MinFunc(measured, func(a, b string) int { return cmp.Compare(roundTrip(a), roundTrip(b)) })
	isNear := func(it string) bool { return roundTrip(it) > 0 && roundTrip(it) <= roundTrip(nearest)+nearWithin }
	switch {
	case isNear(leader) && r.config.PreferLeader != Never:
		return leader
	case isNear(current):
		return current
	}
	return nearest
}

// survey begins all measurements that are due.
func (r *router) survey() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, origin := range r.config.Endpoints {
		before := r.distances[origin]
		if before.isMeasuring || time.Now().Before(before.dueAt) {
			continue
		}
		before.isMeasuring = true
		r.distances[origin] = before
		go func() {
			found := r.measure(origin)
			r.mu.Lock()
			defer r.mu.Unlock()
			if r.distances[origin] == before { // Otherwise the client has left the node meanwhile.
				r.distances[origin] = found
			}
		}()
	}
}

// measure takes the least time of three calls, on a connection of its own. The first call also has to connect.
func (r *router) measure(origin string) distance {
	ctx, cancel := context.WithTimeout(r.ctx, r.config.ConnectTimeout+r.config.AttemptTimeout)
	defer cancel()
	n, err := r.newNode(ctx, origin)
	if err != nil {
		return noDistance()
	}
	var times [3]time.Duration
	for i := range times {
		began := time.Now()
		if found, err := n.status(ctx); err != nil || !found.Ready {
			return noDistance()
		}
		times[i] = time.Since(began)
	}
	// A coarse clock may measure 0.
	return distance{roundTrip: max(1, slices.Min(times[:])), dueAt: time.Now().Add(measureEvery)}
}

func noDistance() distance { return distance{dueAt: time.Now().Add(measureAgain)} }
