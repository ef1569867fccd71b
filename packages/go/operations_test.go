package jeton_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

func connect(t testing.TB, endpoints ...string) *jeton.Client {
	t.Helper()
	client, err := jeton.New(jeton.Config{Endpoints: endpoints, Timeout: 30 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// must returns a function that unwraps a result, and fails the test on an error.
func must[A any](t testing.TB) func(A, error) A {
	return func(value A, err error) A {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

// requireRefusal fails the test unless err is a refusal with this code.
func requireRefusal(t testing.TB, err error, code jeton.Code) *jeton.Refusal {
	t.Helper()
	refusal, ok := errors.AsType[*jeton.Refusal](err)
	if !ok || !errors.Is(err, code) {
		t.Fatalf("got %v, want %v", err, code)
	}
	return refusal
}

var web = jeton.Presenter{Client: "web"}

func TestOperationsWorkAgainstRealNode(t *testing.T) {
	address := jetontest.Dev(t)
	tenant := connect(t, address).Tenant("default").Strict()
	for name, test := range map[string]func(*testing.T, *jeton.Tenant){
		"tokens": testTokenRotation, "opaque tokens": testOpaqueTokens, "records": testRecords, "sessions": testSessions, "revocations": testRevocations,
		"transactions": testTransactions, "locks": testLocks, "view": testView, "snapshot": testResumeWithinSnapshot, "vault": testVault, "vault keys": testVaultKeyRotation,
		"request ids": testRequestIDs,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, tenant)
		})
	}
	t.Run("only a strict tenant rejects ineffective revocations", func(t *testing.T) { testInvalidRevocations(t, connect(t, address).Tenant("default")) })
	t.Run("an oversized request fails", func(t *testing.T) { testOversizedRequest(t, tenant) })
	t.Run("sealed successors interoperate with other clients", func(t *testing.T) {
		t.Parallel()
		testSealInteroperability(t, tenant, address)
	})
	t.Run("operations honour the tenant configuration", func(t *testing.T) {
		t.Parallel()
		testConfiguredOperations(t, tenant, address)
	})
}

func testTokenRotation(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	position := must[uint64](t)(tenant.Position(ctx))
	login := must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{
		Subject: "tina", Client: "web", Device: "laptop", Payload: []byte("openid"), AuthenticatedAt: position,
		Attributes: map[string]string{"region": "eu"}, Grace: new(time.Minute), Cap: &jeton.FamilyCap{Max: 2},
	}))
	next := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, login.Token, web)).Token
	family := must[jeton.Family](t)(tenant.Validate(ctx, next, "web"))
	if family.ID != login.Family || family.Subject != "tina" || string(family.Payload) != "openid" || family.Generation != 1 {
		t.Errorf("%+v", family)
	}
	if found := must[jeton.Family](t)(tenant.FamilyOf(ctx, login.Token)); found.ID != family.ID || found.Attributes["region"] != "eu" {
		t.Errorf("%+v", found)
	}

	// Reusing a spent token after its grace period revokes the family.
	changed := must[jeton.StoredVersion](t)(tenant.UpdateFamily(ctx, family.ID, jeton.FamilyChange{
		Version: family.Version, Grace: new(time.Duration(0)),
	}))
	_, err := tenant.UpdateFamily(ctx, family.ID, jeton.FamilyChange{Version: family.Version, Payload: []byte("late")})
	if refusal := requireRefusal(t, err, jeton.ErrVersionMismatch); refusal.CurrentVersion != changed.Version {
		t.Errorf("%+v", refusal)
	}
	if err := tenant.Touch(ctx, next); err != nil {
		t.Error(err)
	}
	third := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, next, web))
	_, err = tenant.Refresh(ctx, login.Token, web)
	if refusal := requireRefusal(t, err, jeton.ErrReused); refusal.Reuse == nil || !refusal.Reuse.Revoked {
		t.Errorf("%+v", refusal)
	}
	_, err = tenant.Refresh(ctx, third.Token, web)
	if refusal := requireRefusal(t, err, jeton.ErrRevoked); refusal.Revoked == nil || refusal.Revoked.Cause != "REUSE" {
		t.Errorf("%+v", refusal)
	}

	for range 3 {
		must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "tom", Client: "web"}))
	}
	listed := 0
	for family, err := range tenant.ListFamilies(ctx, jeton.FamilyFilter{Subject: "tom"}) {
		if err != nil || family.Client != "web" {
			t.Fatal(err)
		}
		listed++
	}
	counted, exact, err := tenant.CountFamilies(ctx, jeton.FamilyFilter{Subject: "tom"}, jeton.AtLeast(changed.Position))
	if listed != 3 || counted != 3 || !exact || err != nil {
		t.Errorf("%d, %d, %v", listed, counted, err)
	}
	for _, err := range tenant.ListFamilies(ctx, jeton.FamilyFilter{}) {
		if !errors.Is(err, jeton.ErrInvalidRequest) {
			t.Errorf("an empty filter: %v", err)
		}
	}
}

func testOpaqueTokens(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	token := func(name string) jeton.Token { return jeton.Token(name + " with 128 random bits") }
	login := must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "otto", Client: "web", Token: token("0")}))
	presenter := jeton.Presenter{Client: "web", Successor: token("1a")}
	if next := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, login.Token, presenter)); next.Token != presenter.Successor || next.Replayed {
		t.Errorf("%+v", next)
	}

	// A second exchange of the same token returns the first exchange's successor.
	presenter.Successor = token("1b")
	if next := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, login.Token, presenter)); next.Token != token("1a") || !next.Replayed {
		t.Errorf("%+v", next)
	}

	// With Adopt, the second caller's own successor becomes valid too.
	presenter.Adopt = true
	if next := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, login.Token, presenter)); next.Token != token("1b") || !next.Adopted {
		t.Errorf("%+v", next)
	}
	must[jeton.Family](t)(tenant.Validate(ctx, token("1b"), ""))

	if _, err := tenant.Refresh(ctx, login.Token, jeton.Presenter{Client: "web", Successor: "short"}); !errors.Is(err, jeton.ErrInvalidRequest) {
		t.Errorf("with an unusable successor: %v", err)
	}
}

func testRecords(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	id := jeton.Key("a client")
	index := jeton.Key("example.com")
	version := must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, jeton.NewRecord{
		Kind: "client", Key: id, Value: []byte("{}"), Idle: time.Hour, IndexKeys: []jeton.Digest{index},
	}))
	must[jeton.StoredVersion](t)(tenant.UpdateRecord(ctx, "client", id, jeton.RecordChange{IfVersion: version.Version, Value: []byte("new")}))
	if found := must[jeton.Record](t)(tenant.NewestRecord(ctx, "client", index)); string(found.Value) != "new" || found.Key != id {
		t.Errorf("%+v", found)
	}
	for found, err := range tenant.FindRecords(ctx, "client", index) {
		if err != nil || found.Version != version.Version+1 || found.CreatedPosition != version.Position {
			t.Errorf("%+v: %v", found, err)
		}
	}

	_, err := tenant.DeleteRecord(ctx, "client", id, jeton.RecordCondition{Version: version.Version})
	requireRefusal(t, err, jeton.ErrVersionMismatch)
	if deleted := must[jeton.Deletion](t)(tenant.DeleteRecord(ctx, "client", id, jeton.RecordCondition{Created: version.Position})); !deleted.Existed {
		t.Error("nothing was deleted")
	}
	_, err = tenant.GetRecord(ctx, "client", id)
	requireRefusal(t, err, jeton.ErrNotFound)

	pepper := must[*jeton.Pepper](t)(jeton.NewPepper(make([]byte, 16)))
	device := pepper.Key("WDJB-MJHT")
	sealed := must[[]byte](t)(tenant.Seal("device", device, []byte("grant"), jeton.NewOpener("a device code"), pepper.Opener("WDJB-MJHT")))
	opened, err := tenant.Open("device", device, sealed, pepper.Opener("WDJB-MJHT"))
	if string(opened) != "grant" || err != nil {
		t.Error(err)
	}
	if _, err = tenant.Open("other", device, sealed, pepper.Opener("WDJB-MJHT")); !errors.Is(err, jeton.ErrSealUnreadable) {
		t.Error(err)
	}
}

// testRequestIDs checks that a context with a request id deduplicates the retry of a write, and can still be reused for
// different writes.
func testRequestIDs(t *testing.T, tenant *jeton.Tenant) {
	id := [16]byte{7}
	ctx := jeton.WithRequestID(t.Context(), id)
	record := jeton.NewRecord{Kind: "named", Key: jeton.Key("first"), IfAbsent: true}
	first := must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, record))
	must[jeton.MatchCount](t)(tenant.LogOut(ctx, "ned", ""))
	if again := must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, record)); again != first {
		t.Errorf("the repetition took effect: %+v", again)
	}

	record.Key = jeton.Key("second")
	must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, record))

	// In a new context, the same id marks a retry of the first write. The arguments differ, so the call must fail.
	_, err := tenant.PutRecord(jeton.WithRequestID(t.Context(), id), record)
	if callErr, ok := errors.AsType[*jeton.Error](err); !ok || callErr.Code != jeton.ErrNameReused {
		t.Errorf("another change under the id: %v", err)
	}
}

// testInvalidRevocations passes mistaken arguments to revocations, such as a time in the wrong unit. A strict tenant
// must reject them, and a non-strict tenant must accept them.
func testInvalidRevocations(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	mia := jeton.WhereSubject("mia")
	org := jeton.WhereAttribute("org", "a")
	errorOf := func(_ any, err error) error { return err }
	for handle, want := range map[*jeton.Tenant]error{tenant: nil, tenant.Strict(): jeton.ErrInvalidRequest} {
		for i, err := range []error{
			errorOf(handle.RevokeWhere(ctx, mia, jeton.WhereSubject("max"), mia)),
			errorOf(handle.RevokeWhere(ctx, mia, org, jeton.WhereAttribute("org", "b"))),
			errorOf(handle.RevokeWhere(ctx, mia, jeton.CreatedBefore(time.UnixMilli(time.Now().Unix())))),
			errorOf(handle.RevokeWhere(ctx, mia, jeton.ExceptFamilies(jeton.FamilyID{}))),
			errorOf(handle.RevokeFamily(ctx, jeton.FamilyID{}, "")),
		} {
			if !errors.Is(err, want) {
				t.Errorf("mistake %d: got %v, want %v", i, err, want)
			}
		}
	}

	// Repeating a criterion with the same value, or giving several reasons, is not a mistake.
	must[jeton.MatchCount](t)(tenant.Strict().RevokeWhere(
		ctx, jeton.ExceptSessions("a"), jeton.Because("a"), mia, mia, org, jeton.WhereAttribute("role", "b"), jeton.Because("b"),
	))

	// The zero request id means a random id, so these two writes don't conflict.
	for _, subject := range []string{"mia", "max"} {
		must[jeton.MatchCount](t)(tenant.LogOut(jeton.WithRequestID(ctx, [16]byte{}), subject, ""))
	}

	if result, err := tenant.RevokeAccessToken(ctx, "early", "web", time.UnixMilli(time.Now().Unix())); result.Result != "REVOKED" {
		t.Errorf("an expiry in the wrong unit: %+v, %v", result, err)
	}
}

func TestStrictTenantRejectsInvalidWrites(t *testing.T) {
	ctx := t.Context()
	tenant := connect(t, jetontest.Dev(t)).Tenant("default")
	family := jeton.NewFamily{Subject: "mia", Client: "web"}
	wantErrors := map[*jeton.Tenant]error{tenant: nil, tenant.Strict(): jeton.ErrInvalidRequest}
	for handle, want := range wantErrors {
		login := must[jeton.IssuedToken](t)(handle.CreateFamily(ctx, family))
		presenter := jeton.Presenter{Client: "web", Successor: "a text with 128 random bits"}
		if _, err := handle.Refresh(ctx, login.Token, presenter); !errors.Is(err, want) {
			t.Errorf("a successor for a native token: got %v, want %v", err, want)
		}

		opaque := family
		opaque.Token = jeton.Token(rand.Text())
		must[jeton.IssuedToken](t)(handle.CreateFamily(ctx, opaque))
		presenter.Successor = opaque.Token + "\xff"
		if _, err := handle.Refresh(ctx, opaque.Token, presenter); !errors.Is(err, want) {
			t.Errorf("a successor that is not UTF-8: got %v, want %v", err, want)
		}
		opaque.Token += "\xfe"
		if _, err := handle.CreateFamily(ctx, opaque); !errors.Is(err, want) {
			t.Errorf("a first token that is not UTF-8: got %v, want %v", err, want)
		}

		var tx jeton.Transaction
		tx.Then.RevokeFamily(jeton.FamilyID{}, "")
		if _, err := handle.Transact(ctx, &tx); !errors.Is(err, want) {
			t.Errorf("the zero id: got %v, want %v", err, want)
		}

		record := jeton.NewRecord{Kind: "code", Key: jeton.Key("both"), IfAbsent: true, IfVersion: 7}
		if _, err := handle.PutRecord(ctx, record); !errors.Is(err, want) {
			t.Errorf("two conditions: got %v, want %v", err, want)
		}

		redeemed := family
		redeemed.Code = &jeton.Consumption{Kind: record.Kind, Key: record.Key, Family: login.Family}
		if _, err := handle.CreateFamily(ctx, redeemed); !errors.Is(err, want) {
			t.Errorf("a code with another family: got %v, want %v", err, want)
		}
	}

	// A step with a malformed token makes the transaction fail only if the step's branch runs.
	var tx jeton.Transaction
	tx.Then.CreateFamily(family)
	tx.Else.CreateFamily(family)
	tx.Else.Refresh("no token", web)
	tx.Else.Touch("no token")
	must[jeton.TransactionResult](t)(tenant.Transact(ctx, &tx))
	tx.If(jeton.RecordExists("code", jeton.Key("absent")))
	done, err := tenant.Transact(ctx, &tx)
	if refusal := requireRefusal(t, err, jeton.ErrNotFound); refusal.Step != 1 || !done.Otherwise {
		t.Errorf("%+v, %+v", refusal, done)
	}
}

// testOversizedRequest sends a request above the node's size limit, which ends the stream.
func testOversizedRequest(t *testing.T, tenant *jeton.Tenant) {
	_, err := tenant.PutRecord(t.Context(), jeton.NewRecord{Kind: "large", Key: jeton.Key("large"), Value: make([]byte, 5<<20)})
	if !errors.Is(err, jeton.Code("TOO_LARGE")) {
		t.Error(err)
	}
}

func testSessions(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	must[jeton.CreatedSession](t)(tenant.CreateSession(ctx, jeton.NewSession{
		ID: "sid-1", Subject: "sara", SignIn: &jeton.SignIn{Methods: []string{"pwd"}, Context: "silver"},
	}))
	login := must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "sara", Client: "web", Session: "sid-1"}))
	must[jeton.StoredVersion](t)(tenant.TouchSession(ctx, "sid-1", jeton.SessionChange{Client: "tv"}))
	session := must[jeton.Session](t)(tenant.GetSession(ctx, "sid-1"))
	if session.Clients != 2 || session.SignIn.Context != "silver" || session.Dead != nil {
		t.Errorf("%+v", session)
	}

	ended := must[jeton.EndedSession](t)(tenant.EndSession(ctx, "sid-1", "logout"))
	if ended.Result != "REVOKED" || len(ended.Clients) != 2 {
		t.Errorf("%+v", ended)
	}
	_, err := tenant.Refresh(ctx, login.Token, web)
	if refusal := requireRefusal(t, err, jeton.ErrRevoked); refusal.Revoked.Cause != "SESSION" {
		t.Errorf("%+v", refusal.Revoked)
	}

	for session, err := range tenant.ListSessions(ctx, "sara", true) {
		if err != nil || session.Dead == nil || session.Dead.Revoked.Reason != "logout" {
			t.Errorf("%+v: %v", session, err)
		}
	}

	clients := 0
	for _, err := range tenant.ListSessionClients(ctx, "sid-1") {
		clients++
		if err != nil {
			t.Error(err)
		}
	}
	if clients != 2 {
		t.Errorf("%d clients", clients)
	}
}

func testRevocations(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	login := func() jeton.IssuedToken {
		return must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "rita", Client: "web", Grant: "consent"}))
	}
	kept := login()
	ended := login()

	if counted := must[jeton.MatchCount](t)(tenant.CountWhere(ctx, jeton.WhereSubject("rita"))); counted.Families != 2 || !counted.Exact {
		t.Errorf("%+v", counted)
	}
	if _, err := tenant.RevokeWhere(ctx, jeton.WhereSubject(""), jeton.WhereClient("web")); !errors.Is(err, jeton.ErrInvalidRequest) {
		t.Errorf("an empty subject would match all users: %v", err)
	}

	done := must[jeton.MatchCount](t)(tenant.RevokeWhere(
		ctx, jeton.WhereSubject("rita"), jeton.ExceptFamilies(kept.Family), jeton.Because("logout everywhere else"),
	))
	_, err := tenant.Refresh(ctx, ended.Token, web)
	if refusal := requireRefusal(t, err, jeton.ErrRevoked); refusal.Revoked.Reason != "logout everywhere else" {
		t.Errorf("%+v", refusal.Revoked)
	}
	if len(done.KeptFamilies) != 1 || must[jeton.RevocationState](t)(tenant.GetRevocation(ctx, done.Position)).Reason == "" {
		t.Errorf("%+v", done)
	}

	must[uint64](t)(tenant.Suspend(ctx, jeton.Subject("rita"), "fraud"))
	_, err = tenant.Refresh(ctx, kept.Token, web)
	requireRefusal(t, err, jeton.ErrRevoked)
	must[uint64](t)(tenant.Resume(ctx, jeton.Subject("rita")))
	next := must[jeton.IssuedToken](t)(tenant.Refresh(ctx, kept.Token, web))

	must[jeton.MatchCount](t)(tenant.RevokeWhere(ctx, jeton.WhereGrant("consent")))
	_, err = tenant.Refresh(ctx, next.Token, web)
	requireRefusal(t, err, jeton.ErrRevoked)

	last := login()
	if revoked := must[jeton.RevocationResult](t)(tenant.RevokeToken(ctx, last.Token, "web")); revoked.Result != "REVOKED" {
		t.Errorf("%+v", revoked)
	}
	if revoked := must[jeton.RevocationResult](t)(tenant.RevokeFamily(ctx, last.Family, "")); revoked.Result != "ALREADY" {
		t.Errorf("%+v", revoked)
	}

	claims := []jeton.Claims{{ID: "7f3a", Subject: "ron", Client: "web"}, {Subject: "rita", Client: "web", Position: last.Position}}
	must[jeton.RevocationResult](t)(tenant.RevokeAccessToken(ctx, "7f3a", "web", time.Now().Add(time.Minute)))
	results := must[[]*jeton.AccessDenied](t)(tenant.CheckAccess(ctx, claims))
	if results[0] == nil || results[0].Basis != "JTI" || results[1] != nil {
		t.Errorf("%v", results)
	}
}

func testTransactions(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	consent := jeton.Key("theo/web")
	transact := func() (done jeton.TransactionResult, login *jeton.IssuedToken, stored *jeton.StoredVersion) {
		var tx jeton.Transaction
		tx.If(jeton.RecordAbsent("consent", consent))
		stored = tx.Then.PutRecord(jeton.NewRecord{Kind: "consent", Key: consent, Value: []byte("openid")})
		login = tx.Then.CreateFamily(jeton.NewFamily{Subject: "theo", Client: "web"})
		tx.Else.DeleteRecord("consent", consent, jeton.RecordCondition{})
		return must[jeton.TransactionResult](t)(tenant.Transact(ctx, &tx)), login, stored
	}

	done, login, stored := transact()
	if done.Otherwise || login.Position != done.Position || stored.Version != 1 || stored.Position != done.Position {
		t.Errorf("%+v, %+v, %+v", done, login, stored)
	}
	must[jeton.Family](t)(tenant.Validate(ctx, login.Token, "web"))

	// The consent record now exists, so the Else branch runs and deletes it.
	if done, _, _ := transact(); !done.Otherwise || done.Unmet != 0 {
		t.Errorf("%+v", done)
	}
	_, err := tenant.GetRecord(ctx, "consent", consent)
	requireRefusal(t, err, jeton.ErrNotFound)

	// The second step is refused, so the refresh in the first step must not take effect.
	var tx jeton.Transaction
	next := tx.Then.Refresh(login.Token, web)
	tx.Then.Consume(jeton.Consumption{Kind: "code", Key: jeton.Key("there is none")})
	_, err = tenant.Transact(ctx, &tx)
	if refusal := requireRefusal(t, err, jeton.ErrNotFound); refusal.Step != 1 || next.Token != "" {
		t.Errorf("%+v", refusal)
	}
	must[jeton.Family](t)(tenant.Validate(ctx, login.Token, "web"))
}

func testLocks(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	lease := must[*jeton.Lease](t)(tenant.Lock(ctx, "nightly", jeton.LockOptions{TTL: 6 * time.Second, Holder: "first"}))
	_, err := tenant.Lock(ctx, "nightly", jeton.LockOptions{})
	if refusal := requireRefusal(t, err, jeton.ErrHeld); refusal.Holder != "first" {
		t.Errorf("%+v", refusal)
	}

	next := make(chan *jeton.Lease)
	go func() {
		lease, err := tenant.Lock(ctx, "nightly", jeton.LockOptions{Wait: time.Minute})
		if err != nil {
			t.Error(err)
		}
		next <- lease
	}()
	jetontest.Until(t, "another caller waits", func() bool {
		return must[jeton.LockState](t)(tenant.GetLock(ctx, "nightly")).Waiters == 1
	})

	work := lease.Context(ctx)
	before := lease.TTL
	jetontest.Until(t, "the lease is renewed", func() bool {
		remaining := must[jeton.LockState](t)(tenant.GetLock(ctx, "nightly")).Remaining
		renewed := remaining > before
		before = remaining
		return renewed
	})
	if !lease.Held() || work.Err() != nil {
		t.Error("the lease was lost")
	}

	var tx jeton.Transaction
	tx.If(jeton.LockHeld(lease))
	tx.Then.PutRecord(jeton.NewRecord{Kind: "plan", Key: jeton.Key("p")})
	if done := must[jeton.TransactionResult](t)(tenant.Transact(ctx, &tx)); done.Otherwise {
		t.Error("the lock is not held")
	}

	if err := lease.Release(ctx); err != nil {
		t.Error(err)
	}
	if <-work.Done(); !errors.Is(context.Cause(work), jeton.ErrLeaseLost) {
		t.Errorf("the work ended because of %v", context.Cause(work))
	}
	if other := <-next; other == nil || other.Fence <= lease.Fence {
		t.Errorf("%+v", other)
	} else if err := other.Release(ctx); err != nil {
		t.Error(err)
	}
}

func testView(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	before := must[jeton.IssuedToken](t)(tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "vera", Client: "web"}))
	view := tenant.View(jeton.ViewOptions{MaxStaleness: time.Minute})
	defer view.Close()
	if err := view.Fresh(ctx, before.Position); err != nil {
		t.Fatal(err)
	}
	claims := jeton.Claims{Subject: "vera", Client: "web", Family: before.Family, Position: before.Position}
	if err := view.Check(claims); err != nil {
		t.Error(err)
	}

	watchCtx, stop := context.WithCancel(ctx)
	defer stop()
	notices := make(chan jeton.Notice, 1000)
	go func() {
		for notice, err := range tenant.Watch(watchCtx, jeton.FromSnapshot) {
			if err != nil {
				t.Error(err)
			}
			notices <- notice
		}
		close(notices)
	}()

	revoked := must[jeton.MatchCount](t)(tenant.RevokeWhere(ctx, jeton.WhereSubject("vera")))
	if err := view.Fresh(ctx, revoked.Position); err != nil {
		t.Fatal(err)
	}
	denied, ok := errors.AsType[*jeton.AccessDenied](view.Check(claims))
	if !ok || denied.Position != revoked.Position || denied.Basis != "POSITION" || !errors.Is(denied, jeton.ErrRevoked) {
		t.Errorf("%+v", denied)
	}

	for notice := range notices {
		if notice.Position == revoked.Position {
			if notice.Changes[0].Kind != "CUTOFF" || notice.Changes[0].Subject != "vera" {
				t.Errorf("%+v", notice)
			}
			stop()
		}
	}

	for _, err := range tenant.Watch(ctx, "nowhere") {
		if !errors.Is(err, jeton.ErrInvalidRequest) {
			t.Error(err)
		}
	}
}

// testResumeWithinSnapshot resumes a watch after the first notice of a snapshot, as a restarted process would.
func testResumeWithinSnapshot(t *testing.T, tenant *jeton.Tenant) {
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	missing := map[uint64]bool{}
	for _, subject := range []string{"walt", "wendy"} {
		missing[must[jeton.MatchCount](t)(tenant.RevokeWhere(ctx, jeton.WhereSubject(subject))).Position] = true
	}

	place := jeton.FromSnapshot
	for notice, err := range tenant.Watch(ctx, place) {
		if err != nil || !notice.Reset {
			t.Fatalf("%+v: %v", notice, err)
		}
		delete(missing, notice.Position)
		place = notice.Place
		break
	}

	for notice := range tenant.Watch(ctx, place) {
		if delete(missing, notice.Position); len(missing) == 0 {
			return
		}
	}
	t.Errorf("the revocations at %v are lost", missing)
}

func testVault(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	key := []byte("a key with at least 128 random bits")
	upstream := "r0"
	var refreshes atomic.Int32
	refresh := func(_ context.Context, old *jeton.Grant) (*jeton.Grant, error) {
		if old == nil || old.RefreshToken != upstream {
			return nil, errors.New("the refresh token was used twice")
		}
		count := refreshes.Add(1)
		upstream = fmt.Sprint("r", count)
		return &jeton.Grant{
			AccessToken: fmt.Sprint("a", count), RefreshToken: upstream, ExpiresAt: time.Now().Add(time.Hour),
			Rest: map[string]any{"scope": "repo"},
		}, nil
	}

	first := must[*jeton.Vault](t)(tenant.Vault(key))
	if err := first.Put(ctx, "git-host/alice", jeton.Grant{AccessToken: "a0", RefreshToken: "r0", ExpiresAt: time.Now()}); err != nil {
		t.Fatal(err)
	}

	// 25 concurrent callers must cause exactly one refresh.
	var all sync.WaitGroup
	for range 5 {
		vault := must[*jeton.Vault](t)(tenant.Vault(key)) // Simulate another process.
		for range 5 {
			all.Go(func() {
				if grant, err := vault.Get(ctx, "git-host/alice", refresh); err != nil || grant.AccessToken != "a1" {
					t.Errorf("%v", err)
				}
			})
		}
	}
	all.Wait()
	old := must[*jeton.Grant](t)(first.Get(ctx, "git-host/alice", refresh))
	if refreshes.Load() != 1 || old.Rest["scope"] != "repo" {
		t.Errorf("%d refreshes", refreshes.Load())
	}

	if newer := must[*jeton.Grant](t)(first.GetNewer(ctx, "git-host/alice", old, refresh)); newer.AccessToken != "a2" {
		t.Error("the refused token is returned again")
	}

	_, err := first.Get(ctx, "git-host/bob", func(context.Context, *jeton.Grant) (*jeton.Grant, error) {
		return nil, errors.New("bob has not connected an account")
	})
	if !errors.Is(err, jeton.ErrRefreshFailed) {
		t.Error(err)
	}

	if err := first.Delete(ctx, "git-host/alice"); err != nil {
		t.Error(err)
	}
}

// testVaultKeyRotation checks that no refresh token is lost or used twice while processes with different vault keys
// refresh the same entry.
func testVaultKeyRotation(t *testing.T, tenant *jeton.Tenant) {
	ctx := t.Context()
	old := []byte("the old one, of 128 random bits")
	fresh := []byte("the new one, of 128 random bits")
	for round := range 10 {
		name := fmt.Sprint("replaced ", round)
		upstream := "r0"
		refresh := func(_ context.Context, current *jeton.Grant) (*jeton.Grant, error) {
			if current == nil || current.RefreshToken != upstream {
				t.Errorf("the refresh token was used twice, or lost")
			}
			upstream += "+"
			return &jeton.Grant{AccessToken: "a", RefreshToken: upstream, ExpiresAt: time.Now()}, nil
		}

		grant := jeton.Grant{AccessToken: "a", RefreshToken: "r0", ExpiresAt: time.Now(), Roots: jeton.Roots{Grant: name}}
		if err := must[*jeton.Vault](t)(tenant.Vault(old)).Put(ctx, name, grant); err != nil {
			t.Fatal(err)
		}

		// Each element is one stage of the rotation. It lists the keys of each running process, primary key first.
		for _, keysPerProcess := range [][][][]byte{{{old}, {old, fresh}}, {{old, fresh}, {fresh, old}}, {{fresh, old}}, {{fresh, old}, {fresh}}} {
			var all sync.WaitGroup
			for _, keys := range keysPerProcess {
				vault := must[*jeton.Vault](t)(tenant.Vault(keys[0], keys[1:]...))
				all.Go(func() {
					if _, err := vault.Get(ctx, name, refresh); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
		}

		// The re-encrypted entry must still end when its grant is revoked. The refresh callback then receives nil.
		vault := must[*jeton.Vault](t)(tenant.Vault(fresh))
		must[*jeton.Grant](t)(vault.Get(ctx, name, refresh))
		must[jeton.MatchCount](t)(tenant.RevokeWhere(ctx, jeton.WhereGrant(name)))
		_, err := vault.Get(ctx, name, func(_ context.Context, current *jeton.Grant) (*jeton.Grant, error) {
			return nil, fmt.Errorf("%v has ended", current == nil)
		})
		if !errors.Is(err, jeton.ErrRefreshFailed) || !strings.Contains(err.Error(), "true has ended") {
			t.Errorf("after its end: %v", err)
		}
	}
}

// testConfiguredOperations tests features that an operator must enable first: limits on failed lookups, retention of
// expired records, and status lists.
func testConfiguredOperations(t *testing.T, tenant *jeton.Tenant, address string) {
	ctx := t.Context()
	jetontest.Command(t, address, "record", "kind", "set", "guess", "--misses", "1", "--misses-per-tenant", "9", "-o", "json")
	key := jeton.Key("WDJB-MJHT")
	index := jeton.Key("a device")
	guesser := jeton.Key("10.0.0.7")
	must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, jeton.NewRecord{Kind: "guess", Key: key, IndexKeys: []jeton.Digest{index}}))
	if found := must[jeton.Record](t)(tenant.LookUpRecord(ctx, "guess", key, guesser)); found.Key != key || found.Position == 0 {
		t.Errorf("%+v", found)
	}
	must[jeton.Record](t)(tenant.LookUpIndexKey(ctx, "guess", index, guesser))
	_, err := tenant.LookUpRecord(ctx, "guess", jeton.Key("wrong"), guesser)
	requireRefusal(t, err, jeton.ErrNotFound)
	_, err = tenant.LookUpRecord(ctx, "guess", key, guesser)
	if refusal := requireRefusal(t, err, jeton.ErrAttemptsExceeded); refusal.RetryAfter <= 0 {
		t.Errorf("%+v", refusal)
	}

	jetontest.Command(t, address, "record", "kind", "set", "kept", "--keep-expired", "-o", "json")
	must[jeton.StoredVersion](t)(tenant.PutRecord(ctx, jeton.NewRecord{Kind: "kept", Key: key, Lifetime: time.Millisecond}))
	jetontest.Until(t, "the record expires", func() bool {
		return must[jeton.Record](t)(tenant.GetRecord(ctx, "kept", key)).Expired
	})
	if count := must[int](t)(tenant.CollectExpired(ctx, "kept", time.Now())); count != 1 {
		t.Errorf("%d records were collected", count)
	}

	jetontest.Command(t, address, "issuer", "set", "--tenant", "default", "https://id.example.com", "-o", "json")
	claims := jeton.Claims{ID: "7f3b", Subject: "sven", Client: "web"}
	place := must[jeton.StatusPlace](t)(tenant.TrackAccessToken(ctx, claims, time.Now().Add(time.Minute)))
	if place.URI == "" || place.Position == 0 {
		t.Errorf("%+v", place)
	}
	must[uint64](t)(tenant.SendSignal(ctx, "sven", "credential-change", `{"credential_type":"password","change_type":"update"}`))
	claims.Position = place.Position
	must[uint64](t)(tenant.RequireReauthentication(ctx, "sven", "risk"))
	if results := must[[]*jeton.AccessDenied](t)(tenant.CheckAccess(ctx, []jeton.Claims{claims})); results[0] == nil {
		t.Error("the access token is still accepted")
	}
}

// testSealInteroperability rotates a token with the command line, and checks that the Go client can decrypt the
// successor that the command line stored.
func testSealInteroperability(t *testing.T, tenant *jeton.Tenant, address string) {
	login := must[jeton.IssuedToken](t)(tenant.CreateFamily(t.Context(), jeton.NewFamily{Subject: "carl", Client: "web"}))
	theirs := jetontest.Command(t, address, "token", "rotate", "--client", "web", "-o", "json", string(login.Token))
	ours := must[jeton.IssuedToken](t)(tenant.Refresh(t.Context(), login.Token, web))
	if !ours.Replayed || theirs["token"] != string(ours.Token) {
		t.Errorf("%v has another successor", theirs["outcome"])
	}
}
