package opstorage

import (
	"context"
	"errors"
	"sync"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const (
	markTimeout       = 10 * time.Minute
	markRetryInterval = time.Second
	pendingMarksMax   = 1000
)

// undeliveredTokens tells the cluster about rotations whose successor never reached the OAuth client. Without that
// mark, the client's retry would count as theft after the grace.
type undeliveredTokens struct {
	tenant *jeton.Tenant

	mu      sync.Mutex
	pending map[jeton.Token]bool
}

// mark sends the mark for a spent token in the background, with retries.
func (u *undeliveredTokens) mark(spent jeton.Token) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.pending[spent] || len(u.pending) >= pendingMarksMax {
		return
	}
	u.pending[spent] = true

	go func() {
		defer u.forget(spent)
		for deadline := time.Now().Add(markTimeout); time.Now().Before(deadline); time.Sleep(markRetryInterval) {
			failure, hasFailed := errors.AsType[*jeton.Error](u.flush(context.Background(), spent))
			if !hasFailed || !failure.Retriable {
				return
			}
		}
	}()
}

// flush sends a token's mark now, if one is pending. It fails if the mark is still pending afterwards.
func (u *undeliveredTokens) flush(ctx context.Context, spent jeton.Token) error {
	u.mu.Lock()
	isPending := u.pending[spent]
	u.mu.Unlock()
	if !isPending {
		return nil
	}

	if err := u.tenant.MarkUndelivered(ctx, spent); err != nil && !isRefusal(err) {
		return err
	}
	u.forget(spent)
	return nil
}

func (u *undeliveredTokens) forget(spent jeton.Token) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.pending, spent)
}
