package jeton

import (
	"testing"
	"time"
)

func TestRouterChoosesNearbyNode(t *testing.T) {
	type latencyByNode = map[string]latency
	ms := func(count time.Duration) latency { return latency{roundTrip: count * time.Millisecond} }
	for name, test := range map[string]struct {
		prefer    Preference
		latencies latencyByNode
		want      string
	}{
		"a near leader":                         {Auto, latencyByNode{"current": ms(1), "leader": ms(6), "other": ms(1)}, "leader"},
		"a far leader":                          {Auto, latencyByNode{"current": ms(6), "leader": ms(7), "other": ms(1)}, "current"},
		"no leader preference":                  {Never, latencyByNode{"current": ms(2), "leader": ms(1)}, "current"},
		"a far current node":                    {Auto, latencyByNode{"current": ms(80), "leader": ms(65), "other": ms(1)}, "other"},
		"a node that is not ready":              {Auto, latencyByNode{"other": ms(80)}, "other"},
		"no measurements":                       {Auto, nil, "current"},
		"the current node still being measured": {Auto, latencyByNode{"current": {isMeasuring: true}, "leader": ms(1)}, "current"},
	} {
		r := newRouter(Config{Endpoints: []string{"current", "leader", "other"}, PreferLeader: test.prefer})
		r.latencies = test.latencies
		if got := r.chooseEndpoint("current", "leader"); got != test.want {
			t.Errorf("with %s, it chooses %s", name, got)
		}
	}
}

func TestLatencyIsMeasuredOnlyForReadyNodes(t *testing.T) {
	for _, isReady := range []bool{true, false} {
		node := newFakeNode(t)
		node.status.Ready = isReady
		r := newTestTenant(t, Config{Endpoints: []string{node.address}, AttemptTimeout: time.Minute}).client.router
		if got := r.measure("http://" + node.address); (got.roundTrip > 0) != isReady {
			t.Errorf("ready: %v, distance: %v", isReady, got.roundTrip)
		}
	}
}
