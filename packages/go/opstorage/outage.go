package opstorage

import (
	"context"
	"errors"
	"net"
	"net/http"

	"github.com/zitadel/oidc/v3/pkg/oidc"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// requestState is the state that the storage's methods share during one HTTP request.
type requestState struct {
	request *http.Request
	// outage is the server-side error that occurred during this request, such as an unreachable cluster, or nil.
	outage error
	// device is the record key of the device authorization being redeemed.
	device jeton.Digest
	// grant is the grant name of the device authorization.
	grant string
	// authenticatedAt is the position from which logouts apply to the tokens of this request.
	authenticatedAt uint64
	// hasCheckedKeys is true once the request has compared the cached signing keys with the cluster.
	hasCheckedKeys bool
	// issued holds the family and position for the claims of this request's access token.
	issued jeton.IssuedToken
	// markUndelivered is set between a rotation and the response that delivers the successor.
	markUndelivered func()
}

type requestStateKey struct{}

func stateFromContext(ctx context.Context) *requestState {
	if state, ok := ctx.Value(requestStateKey{}).(*requestState); ok {
		return state
	}
	return new(requestState)
}

func isRefusal(err error) bool {
	_, ok := errors.AsType[*jeton.Refusal](err)
	return ok
}

// toOAuthError converts a Jeton error to an OAuth error. A refusal becomes invalid_grant. Any other error, and the
// refusal [jeton.ErrLimitReached], is also saved in the request's state, so that interceptOutages responds with 503.
func toOAuthError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if isRefusal(err) && !errors.Is(err, jeton.ErrLimitReached) {
		return oidc.ErrInvalidGrant().WithParent(err)
	}
	stateFromContext(ctx).outage = err
	return oidc.ErrServerError().WithParent(err).WithDescription("the login can't be looked up now: try again")
}

// noteDirectoryOutage returns the error of a [Directory] unchanged. If it shows an outage, the
// request gets status 503, instead of a response that blames the client or its token.
func noteDirectoryOutage(ctx context.Context, err error) error {
	_, isNetworkError := errors.AsType[net.Error](err)
	oauthError, isOAuthError := errors.AsType[*oidc.Error](err)
	if isNetworkError || isOAuthError && oauthError.ErrorType == oidc.ServerError {
		stateFromContext(ctx).outage = err
	}
	return err
}

// interceptOutages is middleware that responds with status 503 if the storage failed during the request. Without it,
// the provider would report most storage errors as invalid_grant or as an inactive token. It does the same if
// anything fails after a rotation, and then marks the successor as undelivered.
func interceptOutages(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		state := &requestState{request: r}
		defer func() {
			if state.markUndelivered != nil {
				state.markUndelivered()
			}
		}()
		next.ServeHTTP(&outageWriter{ResponseWriter: w, state: state}, r.WithContext(context.WithValue(r.Context(), requestStateKey{}, state)))
	})
}

type outageWriter struct {
	http.ResponseWriter
	state    *requestState
	replaced bool
}

func (r *outageWriter) WriteHeader(status int) {
	isRedirect := status >= 300 && status < 400
	hasFailed := r.state.outage != nil || status >= 400 && r.state.markUndelivered != nil
	if !hasFailed || isRedirect || r.replaced {
		r.ResponseWriter.WriteHeader(status)
		return
	}
	r.replaced = true
	r.Header().Set("Content-Type", "application/json")
	r.Header().Set("Retry-After", "1")
	r.ResponseWriter.WriteHeader(http.StatusServiceUnavailable)
	_, _ = r.ResponseWriter.Write([]byte(`{"error":"temporarily_unavailable"}`))
}

func (r *outageWriter) Write(body []byte) (int, error) {
	if r.replaced {
		return len(body), nil
	}
	if r.state.request.Context().Err() == nil { // Otherwise the client has stopped waiting.
		r.state.markUndelivered = nil
	}
	return r.ResponseWriter.Write(body)
}
