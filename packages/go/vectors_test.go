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

// vectors reads test data that all clients share.
func vectors[T any](t *testing.T, name string) (it T) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("../../conformance/vectors", name+".json"))
	if err == nil {
		err = json.Unmarshal(content, &it)
	}
	if err != nil {
		t.Fatal(err)
	}
	return it
}

// hexBytes are written as hexadecimal digits.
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

func equal(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if string(got) != string(want) {
		t.Errorf("%s: got %x, want %x", what, got, want)
	}
}

func TestDigests(t *testing.T) {
	it := vectors[struct {
		Digest, Peppered []struct {
			Text           string
			Pepper, Digest hexBytes
		}
		TenantTag []struct {
			Tenant string
			Tag    hexBytes
		} `json:"tenant_tag"`
	}](t, "digests")
	for _, vector := range it.Digest {
		digest := Key(vector.Text)
		equal(t, vector.Text, digest[:], vector.Digest)
	}
	for _, vector := range it.Peppered {
		pepper, err := NewPepper(vector.Pepper)
		if err != nil {
			t.Fatal(err)
		}
		digest := pepper.Key(vector.Text)
		equal(t, vector.Text, digest[:], vector.Digest)
	}
	for _, vector := range it.TenantTag {
		tag := tenantTag(vector.Tenant)
		equal(t, vector.Tenant, tag[:], vector.Tag)
	}
}

func TestTokens(t *testing.T) {
	it := vectors[struct {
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
	for _, vector := range it.Native {
		token, ok := parseNative(vector.Text)
		if !ok || token.Kid != vector.Kid || token.Generation != uint64(vector.Generation) || token.Tag != tenantTag(vector.Tenant) {
			t.Errorf("%s: %v", vector.Tenant, ok)
		}
		equal(t, "family", token.Family[:], vector.Family)
		equal(t, "secret", token.Secret[:], vector.Secret)
		equal(t, "mac", token.MAC[:], vector.Mac)
		shown, err := presented(vector.Text)
		equal(t, "digest", shown.GetSecretDigest(), vector.SecretDigest)
		if err != nil || token.text() != vector.Text {
			t.Errorf("it is not written as it was read: %v", err)
		}
	}
	for _, vector := range it.Malformed {
		if _, ok := parseNative(vector.Text); ok {
			t.Errorf("%s is accepted", vector.What)
		}
	}
	for _, vector := range it.Opaque {
		shown, _ := presented(vector.Text)
		equal(t, "digest", shown.GetOpaqueDigest(), vector.Digest)
	}
	for i, vector := range it.NotOpaque {
		if shown, err := presented(vector.Text); err == nil && len(shown.OpaqueDigest) > 0 {
			t.Errorf("text %d is accepted", i)
		}
	}
}

func TestSeals(t *testing.T) {
	type bad []struct {
		Why  string
		Seal hexBytes
	}
	it := vectors[struct {
		Native struct {
			Vectors []struct {
				Tenant, Client string
				Family         hexBytes `json:"family_id"`
				Generation     number
				Presented      hexBytes `json:"presented_secret"`
				Successor      hexBytes `json:"successor_secret"`
				Nonce, Seal    hexBytes
			}
			MustNotOpen bad `json:"must_not_open"`
		}
		Opaque struct {
			Vectors []struct {
				Tenant, Client, Presented, Successor string
				Nonce, Seal                          hexBytes
			}
			MustNotOpen bad `json:"must_not_open"`
		}
		Flight struct {
			Vectors []struct {
				Tenant, Lock                string
				Fence                       number
				Secret, Result, Nonce, Seal hexBytes
			}
			MustNotOpen bad `json:"must_not_open"`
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
	var places []seal.Place
	check := func(place seal.Place, nonce, content, want []byte) {
		t.Helper()
		equal(t, "seal", seal.Seal(place, nonce, content), want)
		opened, _ := seal.Open(place, want)
		equal(t, "content", opened, content)
		places = append(places, place)
	}
	refuse := func(place seal.Place, seals bad) {
		t.Helper()
		for _, it := range seals {
			if _, ok := seal.Open(place, it.Seal); ok {
				t.Errorf("opened, although %s", it.Why)
			}
		}
	}
	for _, v := range it.Native.Vectors {
		check(seal.Native(v.Tenant, v.Family, uint64(v.Generation), v.Client, v.Presented), v.Nonce, v.Successor, v.Seal)
	}
	refuse(places[0], it.Native.MustNotOpen)
	places = nil
	for _, v := range it.Opaque.Vectors {
		digest := Key(v.Presented)
		check(seal.Opaque(v.Tenant, digest[:], v.Client, v.Presented), v.Nonce, []byte(v.Successor), v.Seal)
	}
	refuse(places[0], it.Opaque.MustNotOpen)
	places = nil
	for _, v := range it.Flight.Vectors {
		check(seal.Flight(v.Tenant, v.Lock, uint64(v.Fence), v.Secret), v.Nonce, v.Result, v.Seal)
	}
	refuse(places[0], it.Flight.MustNotOpen)
	for i, v := range it.Record.Vectors {
		var openers [][]byte
		for _, opener := range v.Openers {
			secret := NewOpener(opener.Text)
			if opener.Pepper != nil {
				secret = (&Pepper{secret: opener.Pepper}).Opener(opener.Text)
			}
			openers = append(openers, append(secret.secret, opener.Bytes...))
		}
		equal(t, "record", seal.Record(v.Tenant, v.Kind, v.Key, v.Value, openers, v.Random), v.Sealed)
		for _, opener := range openers {
			opened, _ := seal.OpenRecord(v.Tenant, v.Kind, v.Key, v.Sealed, opener)
			equal(t, "value", opened, v.Value)
		}
		if i == 0 {
			for _, bad := range it.Record.MustNotOpen {
				if _, ok := seal.OpenRecord(v.Tenant, v.Kind, v.Key, bad.Sealed, openers[0]); ok {
					t.Errorf("opened, although %s", bad.Why)
				}
			}
		}
	}
}

func TestRequests(t *testing.T) {
	it := vectors[struct {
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
	for _, vector := range it.Cases {
		call := vector.Call
		on := &Tenant{name: call.Tenant}
		by := Presenter{
			Client: call.Client, Binding: call.Binding, Device: call.Origin.Device, IP: call.Origin.IP,
			Successor: call.Successor, Adopt: call.Adopt,
		}
		var request proto.Message
		var err error
		switch vector.Operation {
		case "rotate":
			it := refreshWith(call.Token, by, [secretBytes]byte(call.SuccessorSecret), [seal.NonceSize]byte(call.Nonce))
			request, _, err = it(on)
		case "rotate_opaque":
			it := refreshWith(call.Token, by, [secretBytes]byte{}, [seal.NonceSize]byte(call.Nonce))
			request, _, err = it(on)
		case "create_family":
			family := NewFamily{
				ID: familyOf(call.Family), Subject: call.Subject, Client: call.Client, Device: call.Device, IP: call.IP,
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
			request, _, err = createFamilyWith(family, [secretBytes]byte(call.Secret))(on)
		case "consume":
			shown := map[string]Digest{}
			for name, value := range call.Preconditions {
				shown[name] = Key(value)
			}
			request, _, err = consume(Consumption{
				Kind: call.Kind, Key: Key(call.KeyText), Preconditions: shown, RevokeOnReplay: call.RevokeOnReplay,
				Family: familyOf(call.Family),
			})(on)
		default:
			t.Errorf("%s: an operation of this kind is not tested", vector.Name)
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", vector.Name, err)
			continue
		}
		got := onTheWire(t, call.Tenant, request, call.RequestID, time.Duration(call.Age)*time.Millisecond)
		want := request.ProtoReflect().New().Interface()
		if err := proto.Unmarshal(vector.Bytes, want); err != nil || !proto.Equal(got, want) {
			t.Errorf("%s (%v):\ngot  %v\nwant %v", vector.Name, err, got, want)
		}
	}
}

// onTheWire returns a request as a node decodes it, after so much time since its first attempt.
func onTheWire(t *testing.T, tenant string, request proto.Message, id []byte, age time.Duration) proto.Message {
	t.Helper()
	o, err := encodeRequest(tenant, request, [16]byte(id))
	if err != nil {
		t.Fatal(err)
	}
	o.began = monotonic() - age
	encoded, _ := o.encode(7, time.Second)
	message := new(pb.PipelineRequest)
	if err := proto.Unmarshal(encoded, message); err != nil {
		t.Fatal(err)
	}
	operation := message.Operations[0]
	if operation.Tag != 7 || operation.DeadlineMs != 1000 {
		t.Fatal(operation)
	}
	return unwrap(operation, "request")
}

func TestVaultFormat(t *testing.T) {
	it := vectors[struct {
		Secret, Names, Records, Flights, Key, Sealed hexBytes
		Tenant, Name, Lock, Text                     string
		Failure                                      struct {
			Text   string
			Fence  number
			Sealed hexBytes
		}
	}](t, "vault")
	vault, err := (&Tenant{client: new(Client), name: it.Tenant}).Vault(it.Secret)
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "secret of names", vault.names.secret, it.Names)
	equal(t, "secret of records", vault.records.secret, it.Records)
	equal(t, "secret of flights", vault.flights, it.Flights)
	key := vault.names.Key(it.Name)
	equal(t, "key", key[:], it.Key)
	if lockOf(key) != it.Lock {
		t.Errorf("the lock is %s", lockOf(key))
	}
	text, err := vault.tenant.Open(vaultKind, key, it.Sealed, vault.records)
	equal(t, "value", text, []byte(it.Text))
	var entry vaultEntry
	if err != nil || json.Unmarshal(text, &entry) != nil {
		t.Fatal(err)
	}
	written, _ := json.Marshal(entryOf(entry.grant(), 4096))
	equal(t, "written value", written, []byte(it.Text))
	result := &pb.FlightResult{Fence: uint64(it.Failure.Fence), SealedResult: it.Failure.Sealed}
	landed, err := vault.tenant.land(it.Lock, Flight{Secret: vault.flights}, result)
	if equal(t, "failure", landed.Result, []byte(it.Failure.Text)); err != nil {
		t.Error(err)
	}
}
