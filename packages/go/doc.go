// Package jeton is the client of Jeton, a replicated store for the refresh tokens, sessions, revocations, one-time
// codes and locks of OAuth 2.0 and OpenID Connect servers.
//
// Create one [Client] for the whole process, and call operations on a [Tenant]:
//
//	client, err := jeton.New(jeton.Config{Endpoints: []string{"127.0.0.1:7401"}})
//	tenant := client.Tenant("default").Strict()
//	login, err := tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "alice", Client: "web"})
//	next, err := tenant.Refresh(ctx, login.Token, jeton.Presenter{Client: "web"})
//
// # Errors
//
// If the cluster refuses a call, the error is a [*Refusal], and retrying doesn't help. Other failures are an [*Error],
// which reports whether a retry may succeed and whether the call may have taken effect. Both types have a [Code]:
//
//	if errors.Is(err, jeton.ErrRevoked) { … }
//
// # Deadlines
//
// A call ends when its context is done, or after [Config.Timeout] if the context has no deadline. While time remains,
// the client retries on other nodes whenever that is safe.
//
// The manual is docs/clients/go.md of the repository.
package jeton
