package jeton

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"sync"
	"time"
)

const (
	vaultKind = "vault"
	// A record under markerName shows that a key has stored something. All these records have markerIndex as their index key.
	markerName  = "\x00marker"
	markerIndex = "jeton/vault/1/marker"
	// refreshMargin is how long before its end an access token is refreshed.
	refreshMargin = 30 * time.Second
	// failureTTL is how long others get the failure of a refresh, before one of them tries again.
	failureTTL = 2 * time.Second
	// saveTimeout is longer than any failover: nobody else has the new refresh token.
	saveTimeout = time.Minute
	// knownFor is how long a grant is remembered. Then the cluster has rereadTimeout to tell whether it was replaced.
	knownFor      = time.Minute
	rereadTimeout = time.Second
	knownMax      = 10_000
	// rootedLifetime is how long a grant with roots is kept after its last refresh: the longest that records with roots may last.
	rootedLifetime = 400 * 24 * time.Hour
)

// refreshTimeout is how long a refresh may take before it counts as failed. Tests shorten it.
var refreshTimeout = time.Minute

// Grant is what the token endpoint of another server has issued. It doesn't print itself.
type Grant struct {
	hidden
	AccessToken string
	// ExpiresAt is the end of the access token. Zero: unknown.
	ExpiresAt    time.Time
	RefreshToken string
	// Rest is what else the token endpoint has answered. Members that JSON can't hold are left out.
	Rest map[string]any
	// Roots are whose it is: it ends with the logins of its subject, or with a grant that you have named. A refresh keeps them.
	Roots Roots
}

// Refresh gets new tokens from the other server. The grant is the stored one, or nil if there is none. If the answer has no
// refresh token, the old one is kept. A panic counts as an error.
type Refresh func(ctx context.Context, old *Grant) (*Grant, error)

// Vault shares tokens of other servers, such as a Git host. Many of these revoke a refresh token, and its successors, if
// several processes use it at once. So one caller refreshes, and all get the result, in whatever language they are written.
//
//	Get -> in memory? -> stored? -> single flight: read again, refresh, store -> all callers
//
// It is a record, a lock and a single flight. The record is sealed, and stored at the version that was read: a process that
// was paused replaces nothing newer. conformance/vectors/vault.json of the repository has the format.
type Vault struct {
	hidden
	tenant  *Tenant
	names   *Pepper
	records Opener
	flights []byte
	// older has the vaults of the keys that the first one replaces.
	older []*Vault
	state *vaultState

	mu      sync.Mutex
	known   map[string]vaultEntry
	running map[wanted]*refreshing
	// writes counts the calls of Put and Delete. What was read before one of them may be outdated.
	writes uint64
}

// vaultState is what a client keeps for all vaults with one tenant and key, however often the application opens them.
type vaultState struct {
	// unsaved has a *refreshed for each answer that the cluster could not store yet, by its key.
	unsaved sync.Map
	// latest has a channel for each key that is being refreshed. It is closed when the key's latest refresh is done.
	latest         sync.Map
	marked, warned sync.Once
}

// refreshed is the answer to a refresh. Its entry has the version of the record that it replaces.
type refreshed struct {
	vault *Vault
	key   Digest
	entry vaultEntry
}

// wanted is what callers must agree on to share one read or refresh.
type wanted struct {
	name string
	// not is the access token that the other server has refused.
	not    string
	writes uint64
}

// vaultEntry is a grant as it is stored, or why there is none.
type vaultEntry struct {
	AccessToken  string         `json:"accessToken,omitempty"`
	ExpiresAt    *float64       `json:"expiresAt,omitempty"`
	RefreshToken string         `json:"refreshToken,omitempty"`
	Fence        string         `json:"fence,omitempty"`
	Rest         map[string]any `json:"rest,omitempty"`
	Failed       string         `json:"failed,omitempty"`
	// roots are those of the record.
	roots Roots
	// version and created are the record's, if it was read. One that was created later has the same versions.
	version, created uint64
	// source is a record from before the entry's first refresh or its move. A revocation since then also ends the entry.
	source *RecordKey
	// knownAt is when it was remembered, by monotonic().
	knownAt time.Duration
}

type refreshing struct {
	done  chan struct{}
	entry vaultEntry
	err   error
}

// Vault opens the vault under a key of at least 16 random bytes, the same in all processes. The cluster never sees it. To
// replace the key, give the others, too: the first one stores, all read.
func (t *Tenant) Vault(key []byte, others ...[]byte) (*Vault, error) {
	var older []*Vault
	for _, key := range others {
		vault, err := t.Vault(key)
		if err != nil {
			return nil, err
		}
		older = append(older, vault)
	}
	root, err := NewPepper(key)
	if err != nil {
		return nil, err
	}
	names := &Pepper{secret: root.mac("jeton/vault/1/names")}
	state, _ := t.client.vaults.LoadOrStore([2]any{t.name, names.Key(markerName)}, new(vaultState))
	return &Vault{
		tenant:  t.Strict(),
		names:   names,
		records: Opener{secret: root.mac("jeton/vault/1/records")},
		flights: root.mac("jeton/vault/1/flights"),
		older:   older,
		state:   state.(*vaultState),
		known:   map[string]vaultEntry{},
		running: map[wanted]*refreshing{},
	}, nil
}

// Get returns a grant whose access token is valid. If it has to be refreshed, one caller does that for all. If that fails, all
// get [ErrRefreshFailed]. A refresh continues when its callers give up, for at most a minute.
func (v *Vault) Get(ctx context.Context, name string, refresh Refresh) (*Grant, error) {
	return v.GetNewer(ctx, name, nil, refresh)
}

// GetNewer is [Vault.Get] for an access token that the other server has refused before its end: it returns another one.
func (v *Vault) GetNewer(ctx context.Context, name string, than *Grant, refresh Refresh) (*Grant, error) {
	not := cmp.Or(than, &Grant{}).AccessToken
	v.mu.Lock()
	known, want := v.known[name], wanted{name, not, v.writes}
	if known.isGood(not) && monotonic()-known.knownAt < knownFor {
		v.mu.Unlock()
		return known.grant(), nil
	}
	// Callers in one process share one flight.
	shared, hasJoined := v.running[want]
	if !hasJoined {
		shared = &refreshing{done: make(chan struct{})}
		v.running[want] = shared
		go func() {
			shared.entry, shared.err = v.current(want, known, refresh)
			v.mu.Lock()
			defer v.mu.Unlock()
			delete(v.running, want)
			if v.writes == want.writes {
				v.remember(name, shared.entry)
			}
			close(shared.done)
		}()
	}
	v.mu.Unlock()
	ctx, cancel := v.tenant.client.withDeadline(ctx, 0)
	defer cancel()
	select {
	case <-shared.done:
		if shared.err != nil {
			return nil, shared.err
		}
		if hasJoined && shared.entry.roots != (Roots{}) {
			// The shared read may be older than a revocation that came before this call.
			if stored, err := v.read(ctx, v.names.Key(name)); err != nil {
				return nil, err
			} else if stored.Fence != shared.entry.Fence {
				return v.GetNewer(ctx, name, than, refresh)
			}
		}
		return shared.entry.grant(), nil
	case <-ctx.Done():
		code := ErrDeadlineExceeded
		if errors.Is(ctx.Err(), context.Canceled) {
			code = ErrAborted
		}
		return nil, &Error{Code: code, Message: "the upstream token is still being refreshed", Retriable: true, cause: ctx.Err()}
	}
}

// Put stores a grant, whatever was there: for example, after the user has connected an account. It waits for a refresh that is
// under way, and replaces its result.
func (v *Vault) Put(ctx context.Context, name string, grant Grant) error {
	if grant.AccessToken == "" {
		return invalid(Violation{"AccessToken", "is empty: give the one that the other server has issued"})
	}
	ctx, cancel := v.tenant.client.withDeadline(unnamed(ctx), 0)
	defer cancel()
	key := v.names.Key(name)
	deadline, _ := ctx.Deadline()
	lease, err := v.tenant.Lock(ctx, lockOf(key), LockOptions{Wait: time.Until(deadline) * 3 / 4})
	if err != nil {
		return err
	}
	defer lease.giveBack()
	return v.overwrite(ctx, name, entryOf(&grant, lease.Fence))
}

// Delete forgets a grant. Other processes use what they remember for up to a minute.
func (v *Vault) Delete(ctx context.Context, name string) error {
	return v.overwrite(ctx, name, vaultEntry{})
}

// overwrite replaces all that this process and the cluster have under a name.
func (v *Vault) overwrite(ctx context.Context, name string, entry vaultEntry) error {
	err := v.replace(ctx, name, entry)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.writes++
	delete(v.known, name)
	if err == nil {
		v.state.unsaved.Delete(v.names.Key(name))
		v.remember(name, entry)
	}
	return err
}

// replace stores an entry in place of what was stored with any key. An empty entry only deletes that.
func (v *Vault) replace(ctx context.Context, name string, entry vaultEntry) error {
	var tx Transaction
	tx.Then.DeleteRecord(vaultKind, v.names.Key(name), RecordCondition{}) // A replaced record would keep its origin.
	if record, err := v.sealed(v.names.Key(name), entry); err != nil {
		return err
	} else if entry.AccessToken != "" {
		tx.Then.PutRecord(record)
	}
	for _, older := range v.older {
		tx.Then.DeleteRecord(vaultKind, older.names.Key(name), RecordCondition{})
	}
	_, err := v.tenant.Transact(ctx, &tx)
	if err == nil && entry.AccessToken != "" {
		v.mark(ctx)
	}
	return err
}

// mark stores the marker of the first key, once. Without it, only a warning would be missing.
func (v *Vault) mark(ctx context.Context) {
	v.state.marked.Do(func() {
		marker := NewRecord{Kind: vaultKind, Key: v.names.Key(markerName), IndexKeys: []Digest{Key(markerIndex)}}
		_, _ = v.tenant.PutRecord(ctx, marker)
	})
}

// warnOfWrongKey logs if only other keys have stored something. That is no error: applications may share a tenant.
func (v *Vault) warnOfWrongKey(ctx context.Context) {
	for _, it := range append([]*Vault{v}, v.older...) {
		if _, err := v.tenant.GetRecord(ctx, vaultKind, it.names.Key(markerName)); !errors.Is(err, ErrNotFound) {
			return
		}
	}
	if _, err := v.tenant.NewestRecord(ctx, vaultKind, Key(markerIndex)); err == nil {
		slog.Warn("jeton: the vault's secret may be wrong: only other secrets have stored tokens", "tenant", v.tenant.name)
	}
}

// move stores with the first key what was stored with an older one. A process whose first key is the older one may be
// refreshing it: so its lock is needed, too.
func (v *Vault) move(ctx context.Context, name string, lease *Lease) error {
	for _, older := range v.older {
		key := older.names.Key(name)
		if entry, err := older.read(ctx, key); err != nil {
			return err
		} else if entry.AccessToken == "" {
			continue
		}
		held, err := v.tenant.Lock(ctx, lockOf(key), LockOptions{Wait: refreshTimeout})
		if err != nil {
			return err
		}
		defer func() { _ = held.Release(context.WithoutCancel(ctx)) }()
		entry, err := older.readNewest(ctx, key)
		if err != nil || entry.AccessToken == "" {
			return err
		}
		entry.Fence, entry.source = strconv.FormatUint(lease.Fence, 10), &RecordKey{Kind: vaultKind, Key: key}
		return v.replace(ctx, name, entry)
	}
	return nil
}

// current returns the stored grant if it is good, or refreshes it. If the cluster is away, it returns the remembered grant
// until that expires.
func (v *Vault) current(want wanted, known vaultEntry, refresh Refresh) (vaultEntry, error) {
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout+saveTimeout)
	defer cancel()
	key, reading := v.names.Key(want.name), ctx
	canFallBack := known.lasts(want.not, rereadTimeout)
	if canFallBack {
		reading, cancel = context.WithTimeout(ctx, rereadTimeout)
		defer cancel()
	}
	kept, err := v.read(reading, key)
	if failed, ok := errors.AsType[*Error](err); ok && failed.Retriable && canFallBack {
		return known, nil
	}
	if err != nil || kept.isGood(want.not) {
		return kept, err
	}
	after, _ := strconv.ParseUint(kept.Fence, 10, 64)
	for {
		entry, landed, err := v.fly(ctx, want, refresh, after)
		if err == nil && landed.Shared {
			// It may have ended since, with one of its roots: only what is stored counts.
			entry, err = v.read(ctx, key)
		}
		if err != nil {
			return vaultEntry{}, err
		}
		after = landed.Fence
		// What was refreshed just now can't be better, however soon it expires.
		if entry.Fence == strconv.FormatUint(landed.Fence, 10) || entry.isGood(want.not) {
			return entry, nil
		}
	}
}

// fly refreshes a grant, or waits for the caller that does. A failure is a result, too, so that the others don't repeat it.
func (v *Vault) fly(ctx context.Context, want wanted, refresh Refresh, after uint64) (vaultEntry, FlightResult, error) {
	var entry vaultEntry
	var cause error
	client, hasBegun := v.tenant.client, false
	work := func(ctx context.Context, lease *Lease) ([]byte, error) {
		if hasBegun = client.beginRefresh(); !hasBegun {
			return nil, closed("the client")
		}
		if entry, cause = v.refresh(ctx, want, refresh, lease); cause != nil {
			// The others get its type only: its message may contain a token.
			entry = vaultEntry{Failed: fmt.Sprintf("%T", cause)}
		}
		return json.Marshal(entry)
	}
	flight := Flight{Secret: v.flights, ResultTTL: failureTTL, After: after}
	landed, err := v.tenant.SingleFlight(ctx, lockOf(v.names.Key(want.name)), flight, work)
	if hasBegun {
		client.refreshes.Done()
	}
	if err == nil && landed.Shared && json.Unmarshal(landed.Result, &entry) != nil {
		err = malformed("the result of a refresh is no token")
	}
	if err == nil && entry.Failed != "" {
		message := fmt.Sprintf("the upstream token was not refreshed: %v", cmp.Or(cause, errors.New(entry.Failed)))
		err = &Error{Code: ErrRefreshFailed, Message: message, Retriable: true, cause: cause}
	}
	return entry, landed, err
}

// refresh gets new tokens and stores them, with the lock held.
func (v *Vault) refresh(ctx context.Context, want wanted, refresh Refresh, lease *Lease) (vaultEntry, error) {
	key, done := v.names.Key(want.name), make(chan struct{})
	defer close(done)
	defer v.state.latest.CompareAndDelete(key, done)
	if previous, ok := v.state.latest.Swap(key, done); ok {
		// A refresh that has lost its lease has presented the stored refresh token already.
		<-previous.(chan struct{})
	}
	kept, err := v.readNewest(ctx, key)
	if err == nil && kept.AccessToken == "" && len(v.older) > 0 {
		if err = v.move(ctx, want.name, lease); err == nil {
			kept, err = v.read(ctx, key)
		}
	}
	if err == nil && kept.AccessToken == "" {
		kept.source, err = v.beginEntry(ctx, want.name, lease)
	}
	if err != nil || kept.isGood(want.not) {
		return kept, err
	}
	if !lease.Held() {
		return vaultEntry{}, ErrLeaseLost
	}
	results := make(chan refreshing, 2)
	timeout := time.AfterFunc(refreshTimeout, func() { results <- refreshing{err: context.DeadlineExceeded} })
	// However late the answer is, and also if the lease is lost meanwhile: nobody else has the new refresh token.
	v.tenant.client.refreshes.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
		defer cancel()
		grant, err := guarded(func() (*Grant, error) { return refresh(ctx, kept.grant()) })
		timeout.Stop()
		var entry vaultEntry
		if err == nil {
			entry, err = v.keep(key, kept, entryOf(cmp.Or(grant, &Grant{}), lease.Fence))
		}
		results <- refreshing{entry: entry, err: err}
	})
	first := <-results
	return first.entry, first.err
}

// beginEntry prepares the first refresh of an entry, and returns the entry's source.
func (v *Vault) beginEntry(ctx context.Context, name string, lease *Lease) (*RecordKey, error) {
	v.state.warned.Do(func() { v.warnOfWrongKey(ctx) })
	for _, it := range append([]*Vault{v}, v.older...) {
		// This is always refused. Unlike a read, it shows whether the entry is only suspended.
		probe := RecordChange{IfVersion: 1 << 62, Lifetime: time.Second}
		if _, err := v.tenant.UpdateRecord(ctx, vaultKind, it.names.Key(name), probe); !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	key := v.names.Key(fmt.Sprint("\x00source", lease.Fence, name))
	_, err := v.tenant.PutRecord(ctx, NewRecord{Kind: vaultKind, Key: key, Lifetime: 24 * time.Hour})
	return &RecordKey{Kind: vaultKind, Key: key}, err
}

// keep stores the answer to a refresh of the old entry. If the cluster is away, the client keeps the answer for later.
func (v *Vault) keep(key Digest, old, answer vaultEntry) (vaultEntry, error) {
	var unusable error
	if answer.AccessToken == "" {
		if unusable = errors.New("the answer has no access token"); answer.RefreshToken == "" {
			return vaultEntry{}, unusable
		}
		// Its refresh token is the only one left.
		answer.expire(old.AccessToken)
	}
	answer.RefreshToken, answer.source = cmp.Or(answer.RefreshToken, old.RefreshToken), old.source
	if old.AccessToken != "" {
		answer.roots, answer.version, answer.created = old.roots, old.version, old.created
	}
	unsaved := &refreshed{v, key, answer}
	v.state.unsaved.Store(key, unsaved)
	ctx, cancel := context.WithTimeout(context.Background(), saveTimeout)
	defer cancel()
	saved, err := unsaved.save(ctx)
	if err == nil && saved.AccessToken == "" {
		err = errors.New("the grant was deleted during its refresh")
	}
	return saved, cmp.Or(err, unusable)
}

// save stores an answer, unless there is a newer one: then that counts. The result is empty if the grant has ended.
func (r *refreshed) save(ctx context.Context) (vaultEntry, error) {
	v, key, entry := r.vault, r.key, r.entry
	record, err := v.sealed(key, entry)
	if err == nil {
		record.IfAbsent, record.IfVersion, record.IfCreated = entry.version == 0, entry.version, entry.created
		_, err = v.tenant.PutRecord(ctx, record)
	}
	switch {
	case err == nil:
		v.state.unsaved.CompareAndDelete(key, r)
		v.mark(ctx)
	case errors.Is(err, ErrVersionMismatch), errors.Is(err, ErrAlreadyExists), errors.Is(err, ErrNotFound), errors.Is(err, ErrRevoked):
		v.state.unsaved.CompareAndDelete(key, r)
		return v.read(ctx, key)
	}
	return entry, err
}

// readNewest first stores an answer that is left over, since the stored refresh token is spent then.
func (v *Vault) readNewest(ctx context.Context, key Digest) (vaultEntry, error) {
	if answer, ok := v.state.unsaved.Load(key); ok {
		if _, err := answer.(*refreshed).save(ctx); err != nil {
			return vaultEntry{}, err
		}
	}
	return v.read(ctx, key)
}

// read returns the stored grant. It is empty if there is none.
func (v *Vault) read(ctx context.Context, key Digest) (entry vaultEntry, err error) {
	record, err := v.tenant.GetRecord(ctx, vaultKind, key)
	if errors.Is(err, ErrNotFound) {
		return entry, nil
	} else if err != nil {
		return entry, err
	}
	text, err := v.tenant.Open(vaultKind, key, record.Value, v.records)
	if err == nil {
		err = json.Unmarshal(text, &entry)
	}
	if err == nil && entry.AccessToken == "" {
		entry.expire("") // Clients in other languages store a lone refresh token in this way.
	}
	entry.roots, entry.version, entry.created = record.Roots, record.Version, record.CreatedPosition
	return entry, err
}

func (v *Vault) sealed(key Digest, entry vaultEntry) (NewRecord, error) {
	text, err := json.Marshal(entry)
	if err != nil {
		return NewRecord{}, fmt.Errorf("jeton: the grant can't be stored: %w", err)
	}
	value, err := v.tenant.Seal(vaultKind, key, text, v.records)
	record := NewRecord{Kind: vaultKind, Key: key, Value: value, Roots: entry.roots, MadeFrom: entry.source}
	if entry.roots != (Roots{}) {
		record.Lifetime = rootedLifetime
	}
	return record, err
}

// remember keeps a grant in memory, unless it may end with something else. The caller has the mutex.
func (v *Vault) remember(name string, entry vaultEntry) {
	delete(v.known, name)
	if entry.AccessToken == "" || entry.roots != (Roots{}) {
		return
	}
	for other := range v.known {
		if len(v.known) < knownMax {
			break
		}
		delete(v.known, other)
	}
	entry.knownAt = cmp.Or(entry.knownAt, monotonic())
	v.known[name] = entry
}

func lockOf(key Digest) string { return vaultKind + "/" + hex.EncodeToString(key[:]) }

func entryOf(grant *Grant, fence uint64) vaultEntry {
	entry := vaultEntry{
		AccessToken: grant.AccessToken, RefreshToken: grant.RefreshToken, Fence: strconv.FormatUint(fence, 10),
		Rest: maps.Clone(grant.Rest), roots: grant.Roots,
	}
	maps.DeleteFunc(entry.Rest, func(_ string, value any) bool {
		text, err := json.Marshal(value)
		return err != nil || json.Unmarshal(text, new(any)) != nil
	})
	if !grant.ExpiresAt.IsZero() {
		entry.ExpiresAt = new(float64(grant.ExpiresAt.UnixMilli()))
	}
	return entry
}

// expire gives an entry an access token that has long expired. Without any, the entry would count as empty.
func (e *vaultEntry) expire(accessToken string) {
	e.AccessToken, e.ExpiresAt = cmp.Or(accessToken, "none"), new(1.0)
}

// grant returns nil for an empty entry.
func (e vaultEntry) grant() *Grant {
	if e.AccessToken == "" {
		return nil
	}
	grant := &Grant{AccessToken: e.AccessToken, RefreshToken: e.RefreshToken, Rest: e.Rest, Roots: e.roots}
	if e.ExpiresAt != nil {
		grant.ExpiresAt = time.UnixMilli(int64(*e.ExpiresAt))
	}
	return grant
}

// isGood returns whether the access token needs no refresh, and isn't the refused one.
func (e vaultEntry) isGood(not string) bool { return e.lasts(not, refreshMargin) }

func (e vaultEntry) lasts(not string, margin time.Duration) bool {
	isValid := e.ExpiresAt == nil || time.Until(time.UnixMilli(int64(*e.ExpiresAt))) > margin
	return e.AccessToken != "" && e.AccessToken != not && isValid
}
