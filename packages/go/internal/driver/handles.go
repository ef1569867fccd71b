package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"sync"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
)

func ofClients(ctx context.Context, _ *jeton.Tenant, asked question) (response, error) {
	switch asked.Do {
	case "connect":
		client, err := jeton.New(jeton.Config{
			Endpoints: []string{asked.Endpoints}, OnlyEndpoints: asked.Reach == "configured", Timeout: asked.Timeout.duration(),
		})
		if err == nil {
			handles.Store(asked.As, client)
		}
		return response{"outcome": "connected"}, err
	case "close":
		it, _ := handles.Load(asked.Handle)
		if it, ok := it.(interface{ Close() }); ok {
			it.Close()
		}
		return response{"outcome": "closed"}, nil
	case "cancel":
		if cancel, ok := running.Load(asked.Of); ok {
			cancel.(context.CancelFunc)()
		}
		return response{"outcome": "cancelled"}, nil
	case "wait_for_all":
		pending, err := asked.client().WaitForAll(ctx, asked.Position, 10*time.Second)
		if len(pending) > 0 {
			return response{"outcome": "lags"}, err
		}
		return response{"outcome": "applied"}, err
	}
	return nil, nil
}

func ofLocks(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	switch asked.Do {
	case "lock":
		lease, err := tenant.Lock(ctx, asked.Lock, jeton.LockOptions{TTL: asked.TTL.duration(), Wait: asked.Wait.duration()})
		if err != nil {
			return nil, err
		}
		handles.Store(asked.As, lease)
		return response{"outcome": "granted", "fence": lease.Fence}, nil
	case "get_lock":
		state, err := tenant.GetLock(ctx, asked.Lock)
		return response{"outcome": "found", "held": state.Held}, err
	case "is_held":
		return response{"outcome": "found", "held": handle[*jeton.Lease](asked.Handle).Held()}, nil
	case "release":
		return response{"outcome": "released"}, handle[*jeton.Lease](asked.Handle).Release(ctx)
	case "single_flight":
		landed, err := tenant.SingleFlight(ctx, asked.Lock, jeton.Flight{Secret: []byte(asked.Secret)}, asked.work)
		return response{"outcome": "landed", "result": string(landed.Result), "shared": landed.Shared}, err
	}
	return nil, nil
}

func (q question) work(ctx context.Context, _ *jeton.Lease) ([]byte, error) {
	select {
	case <-time.After(q.WorkTime.duration()):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	switch q.Work {
	case "fails":
		return nil, errors.New("the work has failed")
	case "crashes":
		panic("the work has crashed")
	}
	return []byte(q.Result), nil
}

func ofViews(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	switch asked.Do {
	case "view":
		view := tenant.View(jeton.ViewOptions{AllowStale: asked.AllowStale})
		if asked.Unloaded {
			handles.Store(asked.As, view)
			return response{"outcome": "opened"}, nil
		}
		if err := view.Fresh(ctx, 0); err != nil {
			view.Close()
			return nil, err
		}
		handles.Store(asked.As, view)
		return response{"outcome": "fresh"}, nil
	case "view_check":
		return verdict(handle[*jeton.View](asked.Handle).Check(asked.Claims.claims()))
	case "view_ask":
		return verdict(handle[*jeton.View](asked.Handle).CheckOrAsk(ctx, asked.Claims.claims()))
	case "watch":
		ctx, cancel := context.WithCancel(context.Background())
		pull, _ := iter.Pull2(tenant.Watch(ctx, jeton.FromSnapshot))
		handles.Store(asked.As, watch{pull, cancel})
		return response{"outcome": "watching"}, nil
	case "next":
		return handle[watch](asked.Handle).next()
	}
	return nil, nil
}

type watch struct {
	pull   func() (jeton.Notice, error, bool)
	cancel context.CancelFunc
}

func (w watch) Close() { w.cancel() }

// next returns an event, or all notices of a snapshot as one.
func (w watch) next() (response, error) {
	for outcome := "event"; ; {
		notice, err, ok := w.pull()
		if !ok {
			return nil, errors.New("the watch has ended")
		}
		if notice.Reset {
			outcome = "snapshot"
		}
		if notice.Place != jeton.FromSnapshot {
			return response{"outcome": outcome, "position": notice.Position}, err
		}
	}
}

// lastGrants has what a vault has returned last, by its handle and the name.
var lastGrants sync.Map

func ofVaults(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	switch asked.Do {
	case "vault":
		keys := make([][]byte, max(1, len(asked.Secrets)))
		for i, secret := range asked.Secrets {
			keys[i] = []byte(secret)
		}
		vault, err := tenant.Vault(keys[0], keys[1:]...)
		handles.Store(asked.As, vault)
		return response{"outcome": "opened"}, err
	case "vault_put":
		return response{"outcome": "put"}, handle[*jeton.Vault](asked.Handle).Put(ctx, asked.Name, asked.grant(asked.Roots))
	case "vault_get":
		entry := [2]string{asked.Handle, asked.Name}
		var refused *jeton.Grant
		if last, ok := lastGrants.Load(entry); ok && asked.Refused {
			refused = last.(*jeton.Grant)
		}
		grant, err := handle[*jeton.Vault](asked.Handle).GetNewer(ctx, asked.Name, refused, asked.refresh)
		if err != nil {
			return nil, err
		}
		lastGrants.Store(entry, grant)
		return response{"outcome": "token", "access_token": grant.AccessToken}, nil
	case "vault_delete":
		return response{"outcome": "deleted"}, handle[*jeton.Vault](asked.Handle).Delete(ctx, asked.Name)
	}
	return nil, nil
}

func (q question) refresh(ctx context.Context, old *jeton.Grant) (*jeton.Grant, error) {
	fields := map[string]any{"refresh_token": nil}
	if old != nil {
		fields["refresh_token"] = old.RefreshToken
	}
	body, _ := json.Marshal(fields)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, q.Upstream, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	got, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = got.Body.Close() }()
	switch got.StatusCode {
	case http.StatusBadRequest:
		return nil, errors.New("invalid_grant")
	case http.StatusInternalServerError:
		panic("the refresh has crashed")
	}
	var issued tokens
	err = json.NewDecoder(got.Body).Decode(&issued)
	return new(issued.grant(jeton.Roots{})), err
}
