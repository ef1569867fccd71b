package jeton

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jeton-store/jeton/packages/go/internal/pb"
)

// Claims are those of an access token. The store doesn't keep access tokens, and decides from their claims. A missing claim
// matches nothing: give all that the token has. A [View] needs each, and is exact only with Position. docs/reference/access.md
// says what to put into access tokens.
type Claims struct {
	ID       string    // `jti`; needs Client.
	Subject  string    // `sub`
	Client   string    // `client_id`
	Device   string    // The device that it was issued to.
	Session  string    // `sid`
	Family   FamilyID  // `jeton_family`: the family of refresh tokens that it was issued with.
	Position uint64    // `jpos`: [IssuedToken.Position] of the answer that it was issued with.
	IssuedAt time.Time // `iat`
}

func (c Claims) wire() *pb.AccessClaims {
	return &pb.AccessClaims{
		Jti: c.ID, Subject: c.Subject, Client: c.Client, Device: c.Device, Session: c.Session,
		FamilyId: c.Family.bytes(), Position: optional(c.Position), IssuedAtUnixMs: unixMs(c.IssuedAt),
	}
}

// AccessDenied is the error of an access token that must not be accepted. errors.Is finds [ErrRevoked].
type AccessDenied struct {
	// Basis is the claim that decided: JTI, FAMILY, SESSION, POSITION, SUSPENSION, or IAT, which compares clocks.
	Basis string
	Revocation
}

func (d *AccessDenied) Error() string {
	return fmt.Sprintf("jeton: the access token is revoked: %s, by its %s", d.Cause, d.Basis)
}

// Is makes errors.Is work with [ErrRevoked].
func (d *AccessDenied) Is(target error) bool { return target == error(ErrRevoked) }

// CheckAccess checks up to 256 access tokens in one call. For each, it returns nil or why the token must not be accepted.
func (t *Tenant) CheckAccess(ctx context.Context, tokens []Claims, options ...ReadOption) ([]*AccessDenied, error) {
	request := &pb.CheckAccessRequest{Tokens: convert(tokens, Claims.wire), Consistency: consistency(options)}
	response, err := call[*pb.CheckAccessResponse](ctx, t, request)
	if err != nil {
		return nil, err
	}
	lacksVerdict := func(it *pb.Access) bool { return !it.GetActive() && it.GetDenied() == nil }
	if len(response.Answers) != len(tokens) || slices.ContainsFunc(response.Answers, lacksVerdict) {
		return nil, malformed("not every token was judged")
	}
	return convert(response.Answers, func(it *pb.Access) *AccessDenied {
		if it.GetActive() {
			return nil
		}
		denied := it.GetDenied()
		return &AccessDenied{nameOf(denied.GetBasis(), "BASIS_"), *revocationOf(denied.GetRevoked())}
	}), nil
}

// Position returns the cluster's position. Read it before you check a password, and give it to [NewFamily.AuthenticatedAt]:
// then a revocation that happens meanwhile applies to the new login, too.
func (t *Tenant) Position(ctx context.Context) (uint64, error) {
	response, err := call[*pb.CheckAccessResponse](ctx, t, &pb.CheckAccessRequest{Tokens: []*pb.AccessClaims{{}}})
	return response.GetRead().GetPosition(), err
}

// RevokeAccessToken revokes an access token (RFC 7009) by its `jti` and client, until it expires. The zero time stands for the
// latest expiry that the tenant allows. So does any other time before 2001, which was made from the wrong unit.
func (t *Tenant) RevokeAccessToken(ctx context.Context, id, client string, expiresAt time.Time) (RevocationResult, error) {
	if expiresAt.UnixMilli() < plausibleUnixMsMin {
		expiresAt = time.Time{}
	}
	request := &pb.RevokeAccessTokenRequest{Jti: id, Client: client, ExpiresAtUnixMs: unixMs(expiresAt)}
	response, err := call[*pb.RevokeAccessTokenResponse](ctx, t, request)
	return revokedOf(response.GetResult(), response.GetPosition()), err
}

// StatusPlace is an access token's place in a status list: the content of its claim `status.status_list`.
type StatusPlace struct {
	URI      string `json:"uri"`
	Index    uint32 `json:"idx"`
	Position uint64 `json:"-"`
}

// TrackAccessToken gives an access token that is being issued a place in a status list.
func (t *Tenant) TrackAccessToken(ctx context.Context, claims Claims, expiresAt time.Time) (StatusPlace, error) {
	request := &pb.TrackAccessTokenRequest{Claims: claims.wire(), ExpiresAtUnixMs: unixMs(expiresAt)}
	response, err := call[*pb.TrackAccessTokenResponse](ctx, t, request)
	return StatusPlace{response.GetPlace().GetUri(), response.GetPlace().GetIdx(), response.GetPosition()}, err
}
