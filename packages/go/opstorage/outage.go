package opstorage

import (
	"context"
	"errors"
	"net/http"

	"github.com/zitadel/oidc/v3/pkg/oidc"

	jeton "github.com/jeton-store/jeton/packages/go"
)

// exchange is what the methods of a storage must know of each other during one HTTP request.
type exchange struct {
	request *http.Request
	// outage is the server's own trouble, such as a cluster that gave no answer.
	outage error
	// device is the record of the device that is getting its tokens.
	device jeton.Digest
	// grant names what is made from that device.
	grant string
	// issued is what the access token of this request was made from.
	issued jeton.IssuedToken
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	if it, ok := ctx.Value(exchangeKey{}).(*exchange); ok {
		return it
	}
	return new(exchange)
}

// failed returns an error in the words of OAuth. A refusal is invalid_grant. After the server's own trouble, which a limit
// of the cluster is too, the client may retry.
func failed(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*jeton.Refusal](err); ok && !errors.Is(err, jeton.ErrLimitReached) {
		return oidc.ErrInvalidGrant().WithParent(err)
	}
	exchangeOf(ctx).outage = err
	return oidc.ErrServerError().WithParent(err).WithDescription("the login can't be looked up now: try again")
}

// intercept replaces what the provider makes of an outage. It wraps the errors of most methods as invalid_grant, or as an
// inactive token.
func intercept(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		it := &exchange{request: r}
		next.ServeHTTP(&response{ResponseWriter: w, exchange: it}, r.WithContext(context.WithValue(r.Context(), exchangeKey{}, it)))
	})
}

type response struct {
	http.ResponseWriter
	exchange *exchange
	replaced bool
}

func (r *response) WriteHeader(status int) {
	isRedirect := status >= 300 && status < 400
	if r.exchange.outage == nil || isRedirect || r.replaced {
		r.ResponseWriter.WriteHeader(status)
		return
	}
	r.replaced = true
	r.Header().Set("Content-Type", "application/json")
	r.Header().Set("Retry-After", "1")
	r.ResponseWriter.WriteHeader(http.StatusServiceUnavailable)
	_, _ = r.ResponseWriter.Write([]byte(`{"error":"temporarily_unavailable"}`))
}

func (r *response) Write(body []byte) (int, error) {
	if r.replaced {
		return len(body), nil
	}
	return r.ResponseWriter.Write(body)
}
