// Package jeton is the client of Jeton, a replicated store for the refresh tokens, sessions, revocations, one-time codes
// and locks of OAuth 2.0 and OpenID Connect servers.
//
// One [Client] serves the whole process. A [Tenant] has the operations:
//
//	client, err := jeton.New(jeton.Config{Endpoints: []string{"127.0.0.1:7401"}})
//	tenant := client.Tenant("default").Strict()
//	login, err := tenant.CreateFamily(ctx, jeton.NewFamily{Subject: "alice", Client: "web"})
//	next, err := tenant.Refresh(ctx, login.Token, jeton.Presenter{Client: "web"})
//
// # Errors
//
// If the cluster refuses a call, the error is a [*Refusal]: repeating the call doesn't help. All others are an [*Error],
// which says whether the call may succeed later, and whether it may have taken effect. Both have a [Code]:
//
//	if errors.Is(err, jeton.ErrRevoked) { … }
//
// # Deadlines
//
// A call ends with its context, and if that has no deadline, after [Config.Timeout]. Until then, the client repeats it at
// other nodes where that is safe.
//
// The manual is docs/clients/go.md of the repository.
package jeton
