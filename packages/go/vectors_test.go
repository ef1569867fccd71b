package jeton

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
	"github.com/jeton-store/jeton/packages/go/internal/seal"
)

// loadVectors reads test data that all clients share.
func loadVectors[T any](t *testing.T, name string) (fixture T) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("../../conformance/vectors", name+".json"))
	if err == nil {
		err = json.Unmarshal(content, &fixture)
	}
	if err != nil {
		t.Fatal(err)
	}
	return fixture
}

// hexBytes is a byte slice that is hex-encoded in JSON.
type hexBytes []byte

func (b *hexBytes) UnmarshalText(text []byte) (err error) {
	*b, err = hex.DecodeString(string(text))
	return err
}

// number is a 64-bit number, written as a string.
type number uint64

func (n *number) UnmarshalText(text []byte) error {
	value, err := strconv.ParseUint(string(text), 10, 64)
	*n = number(value)
	return err
}

func assertEqualBytes(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if string(got) != string(want) {
		t.Errorf("%s: got %x, want %x", what, got, want)
	}
}

func TestDigestsMatchVectors(t *testing.T) {
	fixture := loadVectors[struct {
		Digest, Peppered []struct {
			Text           string
			Pepper, Digest hexBytes
		}
		TenantTag []struct {
			Tenant string
			Tag    hexBytes
		} `json:"tenant_tag"`
	}](t, "digests")
	for _, vector := range fixture.Digest {
		digest := Key(vector.Text)
		assertEqualBytes(t, vector.Text, digest[:], vector.Digest)
	}
	for _, vector := range fixture.Peppered {
		pepper, err := NewPepper(vector.Pepper)
		if err != nil {
			t.Fatal(err)
		}
		digest := pepper.Key(vector.Text)
		assertEqualBytes(t, vector.Text, digest[:], vector.Digest)
	}
	for _, vector := range fixture.TenantTag {
		tag := tenantTag(vector.Tenant)
		assertEqualBytes(t, vector.Tenant, tag[:], vector.Tag)
	}
}

func TestTokensMatchVectors(t *testing.T) {
	fixture := loadVectors[struct {
		Native []struct {
			Text         Token
			Tenant       string
			Kid          uint16
			Generation   number
			Family       hexBytes `json:"family_id"`
			Secret, Mac  hexBytes
			SecretDigest hexBytes `json:"secret_digest"`
		}
		Malformed []struct {
			What string
			Text Token
		}
		Opaque []struct {
			Text   Token
			Digest hexBytes
		}
		NotOpaque []struct{ Text Token } `json:"not_opaque"`
	}](t, "tokens")
	for _, vector := range fixture.Native {
		token, ok := parseNative(vector.Text)
		if !ok || token.Kid != vector.Kid || token.Generation != uint64(vector.Generation) || token.Tag != tenantTag(vector.Tenant) {
			t.Errorf("%s: %v", vector.Tenant, ok)
		}
		assertEqualBytes(t, "family", token.Family[:], vector.Family)
		assertEqualBytes(t, "secret", token.Secret[:], vector.Secret)
		assertEqualBytes(t, "mac", token.MAC[:], vector.Mac)
		presented, err := encodePresentedToken(vector.Text)
		assertEqualBytes(t, "digest", presented.GetSecretDigest(), vector.SecretDigest)
		if err != nil || token.text() != vector.Text {
			t.Errorf("it is not written as it was read: %v", err)
		}
	}
	for _, vector := range fixture.Malformed {
		if _, ok := parseNative(vector.Text); ok {
			t.Errorf("%s is accepted", vector.What)
		}
	}
	for _, vector := range fixture.Opaque {
		presented, _ := encodePresentedToken(vector.Text)
		assertEqualBytes(t, "digest", presented.GetOpaqueDigest(), vector.Digest)
	}
	for i, vector := range fixture.NotOpaque {
		if presented, err := encodePresentedToken(vector.Text); err == nil && len(presented.OpaqueDigest) > 0 {
			t.Errorf("text %d is accepted", i)
		}
	}
}

func TestSealsMatchVectors(t *testing.T) {
	type invalidSeals []struct {
		Why  string
		Seal hexBytes
	}
	fixture := loadVectors[struct {
		Native struct {
			Vectors []struct {
				Tenant, Client string
				Family         hexBytes `json:"family_id"`
				Generation     number
				Presented      hexBytes `json:"presented_secret"`
				Successor      hexBytes `json:"successor_secret"`
				Nonce, Seal    hexBytes
			}
			MustNotOpen invalidSeals `json:"must_not_open"`
		}
		Opaque struct {
			Vectors []struct {
				Tenant, Client, Presented, Successor string
				Nonce, Seal                          hexBytes
			}
			MustNotOpen invalidSeals `json:"must_not_open"`
		}
		Flight struct {
			Vectors []struct {
				Tenant, Lock                string
				Fence                       number
				Secret, Result, Nonce, Seal hexBytes
			}
			MustNotOpen invalidSeals `json:"must_not_open"`
		}
		Record struct {
			Vectors []struct {
				Tenant, Kind               string
				Key, Value, Random, Sealed hexBytes
				Openers                    []struct {
					Text          string
					Pepper, Bytes hexBytes
				}
			}
			MustNotOpen []struct {
				Why    string
				Sealed hexBytes
			} `json:"must_not_open"`
		}
	}](t, "seals")
	var scopes []seal.Scope
	check := func(scope seal.Scope, nonce, content, want []byte) {
		t.Helper()
		assertEqualBytes(t, "seal", seal.Seal(scope, nonce, content), want)
		opened, _ := seal.Open(scope, want)
		assertEqualBytes(t, "content", opened, content)
		scopes = append(scopes, scope)
	}
	assertNoneOpens := func(scope seal.Scope, seals invalidSeals) {
		t.Helper()
		for _, fixture := range seals {
			if _, ok := seal.Open(scope, fixture.Seal); ok {
				t.Errorf("opened, although %s", fixture.Why)
			}
		}
	}
	for _, v := range fixture.Native.Vectors {
		check(seal.Native(v.Tenant, v.Family, uint64(v.Generation), v.Client, v.Presented), v.Nonce, v.Successor, v.Seal)
	}
	assertNoneOpens(scopes[0], fixture.Native.MustNotOpen)
	scopes = nil
	for _, v := range fixture.Opaque.Vectors {
		digest := Key(v.Presented)
		check(seal.Opaque(v.Tenant, digest[:], v.Client, v.Presented), v.Nonce, []byte(v.Successor), v.Seal)
	}
	assertNoneOpens(scopes[0], fixture.Opaque.MustNotOpen)
	scopes = nil
	for _, v := range fixture.Flight.Vectors {
		check(seal.Flight(v.Tenant, v.Lock, uint64(v.Fence), v.Secret), v.Nonce, v.Result, v.Seal)
	}
	assertNoneOpens(scopes[0], fixture.Flight.MustNotOpen)
	for i, v := range fixture.Record.Vectors {
		var openers [][]byte
		for _, opener := range v.Openers {
			secret := NewOpener(opener.Text)
			if opener.Pepper != nil {
				secret = (&Pepper{secret: opener.Pepper}).Opener(opener.Text)
			}
			openers = append(openers, append(secret.secret, opener.Bytes...))
		}
		assertEqualBytes(t, "record", seal.Record(v.Tenant, v.Kind, v.Key, v.Value, openers, v.Random), v.Sealed)
		for _, opener := range openers {
			opened, _ := seal.OpenRecord(v.Tenant, v.Kind, v.Key, v.Sealed, opener)
			assertEqualBytes(t, "value", opened, v.Value)
		}
		if i == 0 {
			for _, bad := range fixture.Record.MustNotOpen {
				if _, ok := seal.OpenRecord(v.Tenant, v.Kind, v.Key, bad.Sealed, openers[0]); ok {
					t.Errorf("opened, although %s", bad.Why)
				}
			}
		}
	}
}

func TestRequestsMatchVectors(t *testing.T) {
	fixture := loadVectors[struct {
		Cases []struct {
			Name, Operation string
			Bytes           hexBytes
			Call            struct {
				Tenant, Client, Subject, Device, IP, Session, Kind string
				Token, Successor                                   Token
				RequestID                                          hexBytes `json:"request_id"`
				SuccessorSecret                                    hexBytes `json:"successor_secret"`
				Secret, Nonce, Payload                             hexBytes
				Family                                             hexBytes `json:"family_id"`
				Age                                                int64    `json:"age_ms"`
				Adopt                                              bool
				Binding                                            Binding
				Origin                                             struct{ Device, IP string }
				Attributes                                         map[string]string
				Lifetime                                           int64  `json:"lifetime_ms"`
				Idle                                               int64  `json:"idle_ms"`
				Grace                                              *int64 `json:"grace_ms"`
				AuthenticatedAt                                    number `json:"authenticated_at"`
				Cap                                                *struct{ Max int }
				KeyText                                            string `json:"key_text"`
				Preconditions                                      map[string]string
				RevokeOnReplay                                     bool `json:"revoke_on_replay"`
			}
		}
	}](t, "requests")
	for _, vector := range fixture.Cases {
		call := vector.Call
		handle := &Tenant{name: call.Tenant}
		presenter := Presenter{
			Client: call.Client, Binding: call.Binding, Device: call.Origin.Device, IP: call.Origin.IP,
			Successor: call.Successor, Adopt: call.Adopt,
		}
		var request proto.Message
		var err error
		switch vector.Operation {
		case "rotate":
			buildRequest := refreshWith(call.Token, presenter, [secretBytes]byte(call.SuccessorSecret), [seal.NonceSize]byte(call.Nonce))
			request, _, err = buildRequest(handle)
		case "rotate_opaque":
			buildRequest := refreshWith(call.Token, presenter, [secretBytes]byte{}, [seal.NonceSize]byte(call.Nonce))
			request, _, err = buildRequest(handle)
		case "create_family":
			family := NewFamily{
				ID: decodeFamilyID(call.Family), Subject: call.Subject, Client: call.Client, Device: call.Device, IP: call.IP,
				Session: call.Session, Binding: call.Binding, Attributes: call.Attributes, Payload: call.Payload,
				Lifetime: time.Duration(call.Lifetime) * time.Millisecond, Idle: time.Duration(call.Idle) * time.Millisecond,
				AuthenticatedAt: uint64(call.AuthenticatedAt),
			}
			if call.Grace != nil {
				family.Grace = new(time.Duration(*call.Grace) * time.Millisecond)
			}
			if call.Cap != nil {
				family.Cap = &FamilyCap{Max: call.Cap.Max, PerClient: true}
			}
			request, _, err = createFamilyWith(family, [secretBytes]byte(call.Secret))(handle)
		case "consume":
			preconditions := map[string]Digest{}
			for name, value := range call.Preconditions {
				preconditions[name] = Key(value)
			}
			request, _, err = consume(Consumption{
				Kind: call.Kind, Key: Key(call.KeyText), Preconditions: preconditions, RevokeOnReplay: call.RevokeOnReplay,
				Family: decodeFamilyID(call.Family),
			})(handle)
		default:
			t.Errorf("%s: an operation of this kind is not tested", vector.Name)
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", vector.Name, err)
			continue
		}
		got := roundTripRequest(t, call.Tenant, request, call.RequestID, time.Duration(call.Age)*time.Millisecond)
		want := request.ProtoReflect().New().Interface()
		if err := proto.Unmarshal(vector.Bytes, want); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s (%v):\ngot  %v\nwant %v", vector.Name, err, got, want)
		}
	}
}

// roundTripRequest encodes a request of the given age, and decodes it as a node would.
func roundTripRequest(t *testing.T, tenant string, request proto.Message, id []byte, age time.Duration) proto.Message {
	t.Helper()
	o, err := encodeRequest(tenant, request, [16]byte(id))
	if err != nil {
		t.Fatal(err)
	}
	o.startedAt = monotonic() - age
	encoded, _ := o.encode(7, time.Second)
	message := new(pb.PipelineRequest)
	if err := proto.Unmarshal(encoded, message); err != nil {
		t.Fatal(err)
	}
	operation := message.Operations[0]
	if operation.Tag != 7 || operation.DeadlineMs != 1000 {
		t.Fatal(operation)
	}
	return getOneof(operation, "request")
}

func TestVaultFormatMatchesVectors(t *testing.T) {
	fixture := loadVectors[struct {
		Secret, Names, Records, Flights, Key, Sealed hexBytes
		Tenant, Name, Lock, Text                     string
		Failure                                      struct {
			Text   string
			Fence  number
			Sealed hexBytes
		}
	}](t, "vault")
	vault, err := (&Tenant{client: new(Client), name: fixture.Tenant}).Vault(fixture.Secret)
	if err != nil {
		t.Fatal(err)
	}
	assertEqualBytes(t, "secret of names", vault.namePepper.secret, fixture.Names)
	assertEqualBytes(t, "secret of records", vault.recordOpener.secret, fixture.Records)
	assertEqualBytes(t, "secret of flights", vault.flightSecret, fixture.Flights)
	key := vault.namePepper.Key(fixture.Name)
	assertEqualBytes(t, "key", key[:], fixture.Key)
	if vaultLockName(key) != fixture.Lock {
		t.Errorf("the lock is %s", vaultLockName(key))
	}
	text, err := vault.tenant.Open(vaultKind, key, fixture.Sealed, vault.recordOpener)
	assertEqualBytes(t, "value", text, []byte(fixture.Text))
	var entry vaultEntry
	if err != nil || json.Unmarshal(text, &entry) != nil {
		t.Fatal(err)
	}
	written, _ := json.Marshal(newVaultEntry(entry.grant(), 4096))
	assertEqualBytes(t, "written value", written, []byte(fixture.Text))
	result := &pb.FlightResult{Fence: uint64(fixture.Failure.Fence), SealedResult: fixture.Failure.Sealed}
	flightResult, err := vault.tenant.openFlightResult(fixture.Lock, Flight{Secret: vault.flightSecret}, result)
	if assertEqualBytes(t, "failure", flightResult.Result, []byte(fixture.Failure.Text)); err != nil {
		t.Error(err)
	}
}
