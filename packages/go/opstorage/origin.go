package opstorage

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	jeton "github.com/jeton-store/jeton/packages/go"
)

const deviceBytesMax = 256

// SetOrigin makes the storage record the address and device of each token request, for `jeton why`, the console and
// `jeton revoke --ip`. Pass [RemoteAddress], or your own function if the provider is behind a proxy. Invalid values are
// left out. Call SetOrigin before the provider serves requests. The provider must come from [NewProvider].
func (s *Storage) SetOrigin(origin func(*http.Request) jeton.Origin) { s.origin = origin }

// RemoteAddress returns the address in [http.Request.RemoteAddr]. It trusts no header.
func RemoteAddress(r *http.Request) jeton.Origin {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		host = r.RemoteAddr // Middleware for proxies often stores the address without a port.
	}
	return jeton.Origin{IP: host}
}

// requestOrigin returns the origin of the current request, without values that the cluster would reject.
func (s *Storage) requestOrigin(ctx context.Context) jeton.Origin {
	var valid jeton.Origin
	request := stateFromContext(ctx).request
	if s.origin == nil || request == nil {
		return valid
	}

	given := s.origin(request)
	if address, err := netip.ParseAddr(given.IP); err == nil {
		valid.IP = address.WithZone("").Unmap().String()
	}
	isText := utf8.ValidString(given.Device) && !strings.ContainsFunc(given.Device, unicode.IsControl)
	if isText && len(given.Device) <= deviceBytesMax {
		valid.Device = given.Device
	}
	return valid
}
