package jeton

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// timeoutMax is how long nodes remember a request's id for its retries.
	timeoutMax = 10 * time.Minute
	// endpointsMax limits the addresses that a client keeps, including those that it learned.
	endpointsMax = 64
)

// Config says how to reach a cluster. Only Endpoints is required.
type Config struct {
	// Endpoints are client addresses of nodes, as host:port. One text may have several, separated by commas. Any node serves
	// everything. When its node fails, the client switches to another one, or to a member of which it has learned.
	Endpoints []string
	// TLS returns the settings of a new connection, for example [TLSFiles]. The client calls it for each connection. Nil: no
	// encryption, or the system's authorities if an endpoint begins with https://.
	TLS func() (*tls.Config, error)
	// APIKey identifies the client. It is sent only over TLS or within one machine.
	APIKey Secret
	// APIKeyFile contains the API key. The client reads it for each connection.
	APIKeyFile string
	// Timeout is for a call with all its retries, if its context has no deadline: 5 s, at most 10 min.
	Timeout time.Duration
	// AttemptTimeout is for the first attempt, before another node is tried: 3 s. After each that took all its time, the
	// next one may take twice as long.
	AttemptTimeout time.Duration
	// ConnectTimeout is how long a node may take to accept a connection: 1 s.
	ConnectTimeout time.Duration
	// KeepAlive is the time without a sign of life after which a connection is probed, and for the answer: 1 s.
	KeepAlive time.Duration
	// OnlyEndpoints forbids connections to other members of the cluster, as is needed behind address translation.
	OnlyEndpoints bool
	// Traceparent returns the span that a context belongs to, as a traceparent header: the nodes' spans become its children.
	// Set jetonotel.Traceparent if the program uses OpenTelemetry. Nil: calls belong to no trace.
	Traceparent func(context.Context) string
	// PreferLeader says when to use the leader. Otherwise the client uses one of its nearest endpoints.
	PreferLeader Preference
}

// Preference is a decision that is the client's unless you make it.
type Preference int

const (
	// Auto uses the leader if it is an endpoint, and at most 5 ms farther than the nearest one.
	Auto Preference = iota
	// Always uses the leader, however far it is, and also if only the cluster's status names it.
	Always
	// Never keeps clients spread over their nearest endpoints, whichever node leads.
	Never
)

// TLSFiles reads PEM files for each connection, so that renewed ones are used without a restart. The first has the
// authorities that sign the nodes' certificates; if it is empty, the system's are trusted. The other two are the client's
// own certificate and key, or empty.
func TLSFiles(ca, cert, key string) func() (*tls.Config, error) {
	return func() (*tls.Config, error) {
		config := &tls.Config{}
		if ca != "" {
			pem, err := os.ReadFile(ca)
			if err != nil {
				return nil, err
			}
			config.RootCAs = x509.NewCertPool()
			if !config.RootCAs.AppendCertsFromPEM(pem) {
				return nil, fmt.Errorf("%s has no certificate in PEM", ca)
			}
		}
		if cert != "" || key != "" {
			pair, err := tls.LoadX509KeyPair(cert, key)
			if err != nil {
				return nil, err
			}
			config.Certificates = []tls.Certificate{pair}
		}
		return config, nil
	}
}

// checked returns the configuration with all defaults, and endpoints in the form in which addresses are compared. The
// error names everything that is wrong.
func (c Config) checked() (Config, error) {
	var wrong []Violation
	c.Endpoints = strings.FieldsFunc(strings.Join(c.Endpoints, ","), func(it rune) bool { return it == ',' || it == ' ' })
	if c.TLS == nil && slices.ContainsFunc(c.Endpoints, func(it string) bool {
		return strings.HasPrefix(strings.ToLower(it), "https://")
	}) {
		c.TLS = TLSFiles("", "", "")
	}
	if count := len(c.Endpoints); count == 0 || count > endpointsMax {
		wrong = append(wrong, Violation{"Endpoints", fmt.Sprintf("has %d addresses: give 1 to %d", count, endpointsMax)})
	}
	for i, endpoint := range c.Endpoints {
		origin, err := originOf(endpoint, c.TLS != nil)
		if err == nil {
			_, err = c.authorization(origin)
		}
		if err != nil {
			wrong = append(wrong, Violation{fmt.Sprintf("Endpoints[%d]", i), fmt.Sprintf("%q: %v", endpoint, err)})
		}
		c.Endpoints[i] = origin
	}
	if c.TLS != nil {
		if _, err := c.TLS(); err != nil {
			wrong = append(wrong, Violation{"TLS", err.Error()})
		}
	}
	if c.APIKey != "" && c.APIKeyFile != "" {
		wrong = append(wrong, Violation{"APIKeyFile", "is given beside APIKey: give one of them"})
	}
	for _, it := range []struct {
		name  string
		value *time.Duration
		usual time.Duration
	}{
		{"Timeout", &c.Timeout, 5 * time.Second},
		{"AttemptTimeout", &c.AttemptTimeout, 3 * time.Second},
		{"ConnectTimeout", &c.ConnectTimeout, time.Second},
		{"KeepAlive", &c.KeepAlive, time.Second},
	} {
		*it.value = cmp.Or(*it.value, it.usual)
		if *it.value < time.Millisecond || *it.value > timeoutMax {
			wrong = append(wrong, Violation{it.name, fmt.Sprintf("is %v: give 1 ms to %v", *it.value, timeoutMax)})
		}
	}
	if len(wrong) > 0 {
		return c, invalid(wrong...)
	}
	return c, nil
}

// authorization returns the header with the API key for a node, or nothing if there is no key.
func (c Config) authorization(origin string) (string, error) {
	text := string(c.APIKey)
	if c.APIKeyFile != "" {
		content, err := os.ReadFile(c.APIKeyFile)
		if err != nil {
			return "", err
		}
		text = string(content)
	} else if text == "" {
		return "", nil
	}
	// Keys are pasted with the end of their line, quotes, or the word before them.
	key := strings.Trim(strings.TrimSpace(strings.TrimPrefix(text, "\ufeff")), "\"'`")
	if len(key) > 7 && strings.EqualFold(key[:7], "bearer ") {
		key = key[7:]
	}
	if key == "" || strings.ContainsFunc(key, func(it rune) bool { return it <= ' ' || it > '~' }) {
		return "", errors.New("the API key is empty, or has characters that a header can't have")
	}
	if strings.HasPrefix(origin, "http:") && !isLoopback(origin) {
		return "", errors.New("the API key would be sent there unencrypted: set TLS, too")
	}
	return "Bearer " + key, nil
}

// originOf returns an address, written as host:port or as a URL, in the one form in which addresses are compared.
func originOf(address string, encrypted bool) (string, error) {
	scheme := "http"
	if encrypted {
		scheme = "https"
	}
	given, rest, isURL := strings.Cut(address, "://")
	switch {
	case !isURL:
		rest = address
	case !strings.EqualFold(given, scheme):
		return "", fmt.Errorf("has the scheme %s instead of %s: set or unset TLS", given, scheme)
	}
	host, port, err := net.SplitHostPort(strings.TrimSuffix(rest, "/"))
	number, numberErr := strconv.ParseUint(port, 10, 16)
	if err != nil || numberErr != nil || number == 0 || host == "" || strings.ContainsAny(host, "/?#@, ") {
		return "", errors.New("is no address: write host:port")
	}
	return scheme + "://" + strings.ToLower(net.JoinHostPort(host, port)), nil
}

// isLoopback returns whether an address is on this machine.
func isLoopback(origin string) bool {
	host, _, _ := net.SplitHostPort(strings.TrimPrefix(origin, "http://"))
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
