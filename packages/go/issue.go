package jeton

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
	"github.com/jeton-store/jeton/packages/go/internal/seal"
)

// Binding names keys that a token is bound to, or that a client has proved to hold.
type Binding struct {
	// JKT is the thumbprint of a DPoP key, in base64url (RFC 9449 section 6.1).
	JKT string
	// X5T is the SHA-256 thumbprint of a certificate, in base64url (RFC 8705 section 3.1).
	X5T string
}

func (b Binding) wire() *pb.Binding {
	if b == (Binding{}) {
		return nil
	}
	return &pb.Binding{Jkt: b.JKT, X5TS256: b.X5T}
}

// FamilyCap limits the number of active families, in the command that creates one.
type FamilyCap struct {
	// Max includes the new family: 1 to 256.
	Max int
	// PerClient counts only the subject's families at the new family's client, not all of them.
	PerClient bool
	// Deny refuses the new family. Otherwise the oldest ones are revoked.
	Deny bool
}

// NewFamily describes a family of refresh tokens. Subject and Client are required.
type NewFamily struct {
	// Subject is the user who granted the authorization (`sub`).
	Subject string
	// Client is the client that it is issued to.
	Client string
	// Device and IP say where the request came from.
	Device, IP string
	// Session is the session that the family is bound to: it ends with it at the latest.
	Session string
	// Grant is your name for one consent: see [WhereGrant]. By default, it is that of Code.
	Grant string
	// Binding names the keys that its tokens are bound to.
	Binding Binding
	// Attributes are yours: at most 16, with names of at most 64 and values of at most 256 bytes.
	Attributes map[string]string
	// Payload is yours, too: at most 64 KiB.
	Payload []byte
	// Lifetime and Idle are the absolute and the idle lifetime. 0: as the tenant's settings say.
	Lifetime, Idle time.Duration
	// Grace is how long a spent token can still be exchanged for its successor: at most 1 h. Nil: as the tenant's settings say.
	Grace *time.Duration
	// GraceUntilUsed keeps the grace of the newest token's predecessor until the newest one is used, however late. If
	// it is false and Grace is nil, the tenant's settings decide.
	GraceUntilUsed bool
	// AuthenticatedAt is the position that you read before you checked the user's credentials: see [Tenant.Position].
	// Revocations since then apply.
	AuthenticatedAt uint64
	Cap             *FamilyCap
	// Code is a record to make the family from. The same command consumes it and creates the family, or does neither.
	Code *Consumption
	// Parent is the family whose token was exchanged for this one (RFC 8693): the new family ends with it at the latest.
	Parent FamilyID
	// ID must never have been used. By default, it is random.
	ID FamilyID
	// Token is the first token, if your server generates the tokens of this family. By default, tokens are native.
	Token Token
}

// IssuedToken is a token that was issued.
type IssuedToken struct {
	// Token is stored nowhere else.
	Token  Token
	Family FamilyID
	// Generation is the token's number in its family: 0 for the first.
	Generation uint64
	// Position is for reads that must see this, and for the claim `jpos` of access tokens.
	Position uint64
	// ExpiresAt is when the family's absolute lifetime ends, and IdleExpiresAt when it expires if it isn't refreshed before.
	ExpiresAt, IdleExpiresAt time.Time
	// Replayed: another caller has exchanged the presented token. This is the identical successor.
	Replayed bool
	// Adopted: another caller has exchanged the presented token, and [Presenter.Successor] is as valid as its successor.
	Adopted bool
	// Evicted are families that the cap revoked to make room, oldest first.
	Evicted []FamilyID
	// OverSoftQuota: the tenant has more families than its soft quota.
	OverSoftQuota bool
}

// CreateFamily creates a family, and issues its first token.
func (t *Tenant) CreateFamily(ctx context.Context, family NewFamily) (IssuedToken, error) {
	return change(ctx, t, createFamily(family))
}

// CreateSessionFamily creates a family that must end with a session, and returns its first token. Unlike [Tenant.CreateFamily],
// it fails with [ErrInvalidRequest] if family.Session is empty.
func (t *Tenant) CreateSessionFamily(ctx context.Context, family NewFamily) (IssuedToken, error) {
	return change(ctx, t, createSessionFamily(family))
}

func createSessionFamily(family NewFamily) step[IssuedToken] {
	if family.Session == "" {
		return invalidStep[IssuedToken](Violation{"Session", "is empty, so the family would outlast its session's logout"})
	}
	return createFamily(family)
}

func createFamily(family NewFamily) step[IssuedToken] {
	var secret [secretBytes]byte
	_, _ = rand.Read(secret[:])
	if family.ID == (FamilyID{}) {
		_, _ = rand.Read(family.ID[:])
	}
	namesOther := family.Code != nil && family.Code.Family != FamilyID{} && family.Code.Family != family.ID
	return createFamilyWith(family, secret).
		rejectedIf(namesOther, &warnedOfCode, otherFamily).
		rejectedIf(!utf8.ValidString(string(family.Token)), &warnedOfBytes, Violation{"Token", noText})
}

func createFamilyWith(family NewFamily, secret [secretBytes]byte) step[IssuedToken] {
	return func(t *Tenant) (proto.Message, func(proto.Message) (IssuedToken, error), error) {
		digest := Key(string(secret[:]))
		if family.Token != "" {
			if shown, err := presented(family.Token); err != nil || len(shown.OpaqueDigest) == 0 {
				return nil, nil, invalid(Violation{"Token", "is no opaque token: give 22 to 4,096 bytes without the prefix jrt_"})
			}
			digest = Key(string(family.Token))
		}
		request := &pb.CreateFamilyRequest{
			FamilyId:                family.ID.bytes(),
			SecretDigest:            digest[:],
			Subject:                 family.Subject,
			Client:                  family.Client,
			Device:                  family.Device,
			Binding:                 family.Binding.wire(),
			Ip:                      family.IP,
			Attributes:              family.Attributes,
			Payload:                 family.Payload,
			LifetimeMs:              milliseconds(family.Lifetime),
			IdleMs:                  milliseconds(family.Idle),
			GraceMs:                 grace(family.Grace),
			GraceUntilUsed:          family.GraceUntilUsed,
			AuthenticatedAtPosition: optional(family.AuthenticatedAt),
			Session:                 family.Session,
			Opaque:                  family.Token != "",
			Code:                    family.Code.wire(),
			Grant:                   family.Grant,
			ParentFamilyId:          family.Parent.bytes(),
		}
		if limit := family.Cap; limit != nil {
			request.Cap = &pb.FamilyCap{
				Max: uint32(limit.Max), Scope: pb.FamilyCap_SCOPE_SUBJECT, Policy: pb.FamilyCap_POLICY_EVICT_OLDEST,
			}
			if limit.PerClient {
				request.Cap.Scope = pb.FamilyCap_SCOPE_SUBJECT_CLIENT
			}
			if limit.Deny {
				request.Cap.Policy = pb.FamilyCap_POLICY_DENY
			}
		}
		return request, func(response proto.Message) (IssuedToken, error) {
			it := response.(*pb.CreateFamilyResponse)
			issued := issuedOf(it.GetCreated(), it.Position)
			issued.Evicted, issued.OverSoftQuota = convert(it.EvictedFamilyIds, familyOf), it.OverSoftQuota
			var err error
			if issued.Token = family.Token; issued.Token == "" {
				issued.Token, err = nativeOf(t.name, family.ID, 0, secret, it.GetCreated())
			}
			return issued, err
		}, nil
	}
}

func grace(given *time.Duration) *uint64 {
	if given == nil {
		return nil
	}
	return new(uint64(given.Milliseconds()))
}

func issuedOf(it *pb.IssuedToken, position uint64) IssuedToken {
	return IssuedToken{
		Family:        familyOf(it.GetFamilyId()),
		Generation:    it.GetGeneration(),
		Position:      position,
		ExpiresAt:     instant(it.GetExpiresAtUnixMs()),
		IdleExpiresAt: instant(it.GetIdleExpiresAtUnixMs()),
	}
}

// nativeOf adds to a secret what the cluster has returned.
func nativeOf(tenant string, family FamilyID, generation uint64, secret [secretBytes]byte, it *pb.IssuedToken) (Token, error) {
	isRequested := it.GetGeneration() == generation && bytes.Equal(it.GetFamilyId(), family[:])
	if !isRequested || it.GetKid() == 0 || len(it.GetMac()) != len(nativeToken{}.MAC) {
		return "", malformed("the token is not the requested one")
	}
	return nativeToken{tokenVersion, uint16(it.Kid), tenantTag(tenant), family, generation, secret, [16]byte(it.Mac)}.text(), nil
}

// Presenter describes the client that presents a token. Client is required.
type Presenter struct {
	// Client is the one that presents the token: another client's token is refused.
	Client string
	// Binding names the keys that the client has proved to hold.
	Binding Binding
	// Device and IP say where the request came from. They appear in events, and a revocation by address goes by the IP.
	Device, IP string
	// Successor is the next token, which your server has generated. It is required for opaque tokens, and only for them.
	Successor Token
	// Adopt makes Successor valid even if another caller has exchanged the token, for frameworks that can't return another one.
	Adopt bool
}

// Refresh exchanges a refresh token for its successor. However many callers present the same token, in whatever processes,
// it is exchanged once, and all get the identical successor.
//
// If a strict tenant returns a [*Refusal], answer the client with invalid_grant. A text that is no token is refused with
// [ErrNotFound].
func (t *Tenant) Refresh(ctx context.Context, token Token, by Presenter) (IssuedToken, error) {
	return change(ctx, t, refresh(token, by))
}

func refresh(token Token, by Presenter) step[IssuedToken] {
	var secret [secretBytes]byte
	var nonce [seal.NonceSize]byte
	_, _ = rand.Read(secret[:])
	_, _ = rand.Read(nonce[:])
	_, isNative := parseNative(token)
	return refreshWith(token, by, secret, nonce).
		rejectedIf(isNative && by.Successor != "", &warnedOfSuccessor, nativeSuccessor).
		rejectedIf(!utf8.ValidString(string(by.Successor)), &warnedOfBytes, Violation{"Successor", noText})
}

func refreshWith(token Token, by Presenter, secret [secretBytes]byte, nonce [seal.NonceSize]byte) step[IssuedToken] {
	return func(t *Tenant) (proto.Message, func(proto.Message) (IssuedToken, error), error) {
		shown, err := presented(token)
		if err != nil {
			return nil, nil, err
		}
		native, isNative := parseNative(token)
		var place seal.Place
		content := secret[:]
		if isNative {
			place = seal.Native(t.name, native.Family[:], native.Generation, by.Client, native.Secret[:])
		} else if by.Successor == "" {
			// Whoever calls a token endpoint can send such a text.
			return nil, nil, &Refusal{Code: ErrNotFound, Message: "the text is no native token, and no Successor is given"}
		} else {
			successor, err := presented(by.Successor)
			if err != nil || len(successor.OpaqueDigest) == 0 {
				return nil, nil, invalid(Violation{"Successor", "is no opaque token: give 22 to 4,096 bytes without the prefix jrt_"})
			}
			place = seal.Opaque(t.name, shown.OpaqueDigest, by.Client, string(token))
			content = []byte(by.Successor)
		}
		// A token of a successor's content, which only this client can add to what the cluster returns.
		successor := func(content []byte, it *pb.IssuedToken) (Token, error) {
			if !isNative {
				return Token(content), nil
			}
			if len(content) != secretBytes {
				return "", malformed("a sealed secret has another length")
			}
			return nativeOf(t.name, native.Family, native.Generation+1, [secretBytes]byte(content), it)
		}
		digest := Key(string(content))
		request := &pb.RotateRequest{
			Token:     shown,
			Successor: &pb.Successor{SecretDigest: digest[:], Seal: seal.Seal(place, nonce[:], content)},
			Client:    by.Client,
			Binding:   by.Binding.wire(),
		}
		if by.Device != "" || by.IP != "" {
			request.Origin = &pb.Origin{Device: by.Device, Ip: by.IP}
		}
		if by.Adopt {
			request.Losers = pb.Losers_LOSERS_ADOPT
		}
		return request, func(response proto.Message) (IssuedToken, error) {
			it := response.(*pb.RotateResponse)
			if it.GetSuperseded() != nil {
				return IssuedToken{}, supersededOf(it)
			}
			if it.GetAdopted() != nil && !by.Adopt {
				return IssuedToken{}, malformed("a successor was adopted without a request for that")
			}
			details, winner := cmp.Or(it.GetRotated(), it.GetAdopted()), content
			if details == nil {
				var ok bool
				if winner, ok = seal.Open(place, it.GetReplayed().GetSeal()); !ok {
					message := "the token is spent, and its successor can't be opened: another client has sealed it, or a later release"
					return IssuedToken{}, &Error{Code: ErrSealUnreadable, Message: message}
				}
				details = it.GetReplayed().GetToken()
			}
			issued := issuedOf(details, it.Position)
			// What an earlier attempt of this call did is no replay.
			issued.Replayed, issued.Adopted = !bytes.Equal(winner, content), it.GetAdopted() != nil
			issued.Token, err = successor(winner, details)
			return issued, err
		}, nil
	}
}

func supersededOf(it *pb.RotateResponse) *Refusal {
	return &Refusal{
		Code:           ErrSuperseded,
		Message:        "the client has received a newer token already",
		Position:       it.Position,
		HeadGeneration: it.GetSuperseded().HeadGeneration,
	}
}
