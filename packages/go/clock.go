package jeton

import (
	"context"
	"sync"
	"time"
)

// suspendedMin is how far the wall clock must have advanced beyond the monotonic one to show that the machine was suspended.
const suspendedMin = time.Second

var clock struct {
	sync.Mutex
	suspended time.Duration
	ahead     time.Duration
}

var processStart = time.Now()

// monotonic returns the time since the process began, by which leases and views age. Go's monotonic clock stands still while
// a machine is suspended, as the cluster doesn't. A wall clock that jumps ahead shows that. If it was only set, leases and
// views end too early, which does no harm; setting it back has no effect.
func monotonic() time.Duration {
	now := time.Now()
	running := now.Sub(processStart)
	ahead := now.Round(0).Sub(processStart.Round(0)) - running
	clock.Lock()
	defer clock.Unlock()
	if ahead-clock.ahead >= suspendedMin {
		clock.suspended += ahead - clock.ahead
	}
	clock.ahead = ahead
	return running + clock.suspended
}

// sleep pauses, and returns false if the context has ended first.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
