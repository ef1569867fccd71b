package jeton

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
)

// node is a connection to one node.
type node struct {
	origin string
	http   *http.Client
	// authorization is the header that it was opened with.
	authorization string
	// pipe is missing if only streams of their own are needed.
	pipe *pipe

	mu sync.Mutex
	// connections are closed with the node. Streams that are only cancelled leave goroutines behind, which read what to send.
	connections []net.Conn
}

// newNode prepares a connection. It reads certificates and keys anew.
func newNode(config Config, origin string) (*node, error) {
	authorization, err := config.authorization(origin)
	if err != nil {
		return nil, err
	}
	n := &node{origin: origin, authorization: authorization}
	protocols := new(http.Protocols)
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			connection, err := (&net.Dialer{Timeout: config.ConnectTimeout}).DialContext(ctx, network, address)
			if err == nil {
				n.mu.Lock()
				defer n.mu.Unlock()
				n.connections = append(n.connections, connection)
			}
			return connection, err
		},
		TLSHandshakeTimeout: config.ConnectTimeout,
		IdleConnTimeout:     time.Minute,
		Protocols:           protocols,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: config.KeepAlive, PingTimeout: config.KeepAlive},
	}
	if config.TLS == nil {
		protocols.SetUnencryptedHTTP2(true)
	} else {
		protocols.SetHTTP2(true)
		settings, err := config.TLS()
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig = settings.Clone() // The transport changes it.
	}
	n.http = &http.Client{Transport: authorized{transport, authorization}}
	return n, nil
}

// authorized adds the API key to each request.
type authorized struct {
	*http.Transport
	header string
}

func (a authorized) RoundTrip(request *http.Request) (*http.Response, error) {
	if a.header != "" {
		request = request.Clone(request.Context())
		request.Header.Set("Authorization", a.header)
	}
	return a.Transport.RoundTrip(request)
}

func (n *node) close(why string) {
	if n.pipe != nil {
		n.pipe.end(lost(why))
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, connection := range n.connections {
		_ = connection.Close()
	}
}

// procedure prepares the calls of one gRPC method.
func procedure[Req, Res any](n *node, path string, options ...connect.ClientOption) *connect.Client[Req, Res] {
	return connect.NewClient[Req, Res](n.http, n.origin+path, append(options, connect.WithGRPC())...)
}

// status is the part of a node's status that the client needs.
type status struct {
	LeaderID string `json:"leaderId"`
	Members  []struct {
		NodeID        string `json:"nodeId"`
		ClientAddress string `json:"clientAddress"`
	} `json:"members"`
}

// status asks the node for the members, and which of them leads.
func (n *node) status(ctx context.Context) (*status, error) {
	url := n.origin + "/admin/v1/ClusterService/GetStatus"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader("{}"))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := n.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = response.Body.Close() }()
	found := new(status)
	return found, json.NewDecoder(io.LimitReader(response.Body, 1<<20)).Decode(found)
}
