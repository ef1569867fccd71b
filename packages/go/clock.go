package jeton

import (
	"context"
	"sync"
	"time"
)

// suspendThreshold is used to detect that the machine was suspended. If the wall clock advances by at least this much
// more than the monotonic clock, the client assumes a suspend.
const suspendThreshold = time.Second

var clock struct {
	sync.Mutex
	suspended       time.Duration
	wallClockOffset time.Duration
}

var processStart = time.Now()

// monotonic returns the time since process start, including system suspends. Leases and views expire by this clock.
// Go's monotonic clock stops during a suspend, so forward jumps of the wall clock are added to it. Setting the wall
// clock forward only expires leases and views early, which is safe. Setting it back has no effect.
func monotonic() time.Duration {
	now := time.Now()
	running := now.Sub(processStart)
	// Round(0) strips the monotonic reading, so that Sub compares wall clock times.
	wallClockOffset := now.Round(0).Sub(processStart.Round(0)) - running

	clock.Lock()
	defer clock.Unlock()
	if wallClockOffset-clock.wallClockOffset >= suspendThreshold {
		clock.suspended += wallClockOffset - clock.wallClockOffset
	}
	clock.wallClockOffset = wallClockOffset
	return running + clock.suspended
}

// sleep waits for the given duration. It returns false if the context is done before the wait is over.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
