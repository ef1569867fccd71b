package jeton

import (
	"testing"
	"time"
)

func TestTheScoutChoosesANearNode(t *testing.T) {
	type distances = map[string]distance
	ms := func(count time.Duration) distance { return distance{roundTrip: count * time.Millisecond} }
	for name, it := range map[string]struct {
		prefer    Preference
		distances distances
		want      string
	}{
		"a near leader":            {Auto, distances{"current": ms(1), "leader": ms(6), "other": ms(1)}, "leader"},
		"a far leader":             {Auto, distances{"current": ms(6), "leader": ms(7), "other": ms(1)}, "current"},
		"a leader that is no goal": {Never, distances{"current": ms(2), "leader": ms(1)}, "current"},
		"a far current node":       {Auto, distances{"current": ms(80), "leader": ms(65), "other": ms(1)}, "other"},
		"a node that is not ready": {Auto, distances{"other": ms(80)}, "other"},
		"no distances":             {Auto, nil, "current"},
		"the first results":        {Auto, distances{"current": {isMeasuring: true}, "leader": ms(1)}, "current"},
	} {
		r := newRouter(Config{Endpoints: []string{"current", "leader", "other"}, PreferLeader: it.prefer})
		r.distances = it.distances
		if got := r.choose("current", "leader"); got != it.want {
			t.Errorf("with %s, it chooses %s", name, got)
		}
	}
}

func TestOnlyAReadyNodeHasADistance(t *testing.T) {
	for _, isReady := range []bool{true, false} {
		node := newFakeNode(t)
		node.status.Ready = isReady
		r := clientOf(t, Config{Endpoints: []string{node.address}, AttemptTimeout: time.Minute}).client.router
		if got := r.measure("http://" + node.address); (got.roundTrip > 0) != isReady {
			t.Errorf("ready: %v, distance: %v", isReady, got.roundTrip)
		}
	}
}
