package main

import (
	"context"
	"errors"
	"iter"
	"time"

	jeton "github.com/jeton-store/jeton/packages/go"
)

func ofTokens(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	filter := jeton.FamilyFilter{Subject: asked.Subject.text, AnySubject: !asked.Subject.isNamed, Client: asked.Client.text}
	switch asked.Do {
	case "issue":
		family := jeton.NewFamily{
			Subject: asked.Subject.text, Client: asked.Client.text, Device: asked.Device.text, Session: asked.Session.text,
			Lifetime: asked.Lifetime.duration(), AuthenticatedAt: asked.AuthenticatedAt,
		}
		if asked.Grace != nil {
			family.Grace = new(asked.Grace.duration())
		}
		it, err := tenant.CreateFamily(ctx, family)
		return issued("issued", it), err
	case "refresh":
		it, err := tenant.Refresh(ctx, asked.Token, jeton.Presenter{Client: asked.Client.text})
		if errors.Is(err, jeton.ErrSuperseded) {
			return response{"outcome": "superseded"}, nil
		}
		if it.Replayed {
			return issued("replayed", it), err
		}
		return issued("rotated", it), err
	case "validate":
		_, err := tenant.Validate(ctx, asked.Token, "")
		return response{"outcome": "active"}, err
	case "touch":
		return response{"outcome": "touched"}, tenant.Touch(ctx, asked.Token)
	case "family":
		it, err := tenant.GetFamily(ctx, asked.Family)
		return response{"outcome": "found", "generation": it.Generation, "subject": it.Subject, "version": it.Version}, err
	case "update_family":
		_, err := tenant.UpdateFamily(ctx, asked.Family, jeton.FamilyChange{Version: asked.Version, Attributes: asked.Attributes})
		return response{"outcome": "updated"}, err
	case "list_families":
		return listed("subjects", tenant.ListFamilies(ctx, filter), func(it jeton.Family) string { return it.Subject })
	case "count_families":
		count, _, err := tenant.CountFamilies(ctx, filter)
		return response{"outcome": "found", "count": count}, err
	}
	return nil, nil
}

func issued(outcome string, it jeton.IssuedToken) response {
	return response{
		"outcome": outcome, "token": string(it.Token), "family": it.Family, "position": it.Position,
		"expires_at_ms": it.ExpiresAt.UnixMilli(),
	}
}

func listed[T any](field string, listing iter.Seq2[T, error], text func(T) string) (response, error) {
	texts := []string{}
	for it, err := range listing {
		if err != nil {
			return nil, err
		}
		texts = append(texts, text(it))
	}
	return response{"outcome": "found", field: texts}, nil
}

func ofSessions(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	id := asked.Session.text
	switch asked.Do {
	case "create_session":
		_, err := tenant.CreateSession(ctx, jeton.NewSession{ID: id, Subject: asked.Subject.text, Device: asked.Device.text})
		return response{"outcome": "created"}, err
	case "touch_session":
		_, err := tenant.TouchSession(ctx, id, jeton.SessionChange{})
		return response{"outcome": "touched"}, err
	case "end_session":
		it, err := tenant.EndSession(ctx, id, "")
		return response{"outcome": "ended", "clients": append([]string{}, it.Clients...)}, err
	case "get_session":
		it, err := tenant.GetSession(ctx, id)
		return response{"outcome": "found", "subject": it.Subject}, err
	case "list_session_clients":
		return listed("clients", tenant.ListSessionClients(ctx, id), func(it string) string { return it })
	case "list_sessions":
		return listed("sessions", tenant.ListSessions(ctx, asked.Subject.text, false), func(it jeton.Session) string { return it.ID })
	}
	return nil, nil
}

func ofRecords(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	kind, key, value := asked.Kind, jeton.Key(asked.Key), []byte(asked.Value)
	shown := map[string]jeton.Digest{}
	for name, text := range asked.Preconditions {
		shown[name] = jeton.Key(text)
	}
	switch asked.Do {
	case "put":
		record := jeton.NewRecord{
			Kind: kind, Key: key, Value: value, Lifetime: asked.Lifetime.duration(), Preconditions: shown, Roots: asked.Roots,
		}
		for _, index := range asked.IndexKeys {
			record.IndexKeys = append(record.IndexKeys, jeton.Key(index))
		}
		_, err := tenant.PutRecord(ctx, record)
		return response{"outcome": "put"}, err
	case "update":
		_, err := tenant.UpdateRecord(ctx, kind, key, jeton.RecordChange{Value: value})
		return response{"outcome": "updated"}, err
	case "delete":
		_, err := tenant.DeleteRecord(ctx, kind, key, jeton.RecordCondition{})
		return response{"outcome": "deleted"}, err
	case "get":
		if asked.IncludeSuspended {
			record, err := tenant.IncludingSuspended().GetRecord(ctx, kind, key)
			return response{"outcome": "found", "value": string(record.Value)}, err
		}
		it, err := tenant.GetRecord(ctx, kind, key)
		return response{"outcome": "found", "value": string(it.Value)}, err
	case "look_up":
		it, err := tenant.LookUpRecord(ctx, kind, key, jeton.Key(asked.Guesser))
		return response{"outcome": "found", "value": string(it.Value)}, err
	case "consume":
		it, err := tenant.Consume(ctx, jeton.Consumption{Kind: kind, Key: key, Preconditions: shown})
		return response{"outcome": "first", "value": string(it.Value)}, err
	case "seen_once":
		proof := jeton.Proof{Kind: kind, Issuer: asked.Issuer, ID: key, ExpiresAt: time.UnixMilli(asked.ExpiresAt)}
		if asked.IssuedAt != nil {
			_, err := tenant.SeenOnceIssuedAt(ctx, proof, time.UnixMilli(*asked.IssuedAt))
			return response{"outcome": "first"}, err
		}
		_, err := tenant.SeenOnce(ctx, proof)
		return response{"outcome": "first"}, err
	case "find":
		found := tenant.FindRecords(ctx, kind, jeton.Key(asked.IndexKey))
		if asked.IncludeSuspended {
			found = tenant.IncludingSuspended().FindRecords(ctx, kind, jeton.Key(asked.IndexKey))
		}
		return listed("values", found, func(it jeton.Record) string { return string(it.Value) })
	case "delete_all":
		_, err := tenant.DeleteRecords(ctx, kind, jeton.Key(asked.IndexKey))
		return response{"outcome": "deleted"}, err
	case "collect_expired":
		_, err := tenant.CollectExpired(ctx, kind, time.UnixMilli(asked.Before))
		return response{"outcome": "collected"}, err
	case "transact":
		return transact(ctx, tenant, asked)
	}
	return nil, nil
}

func transact(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	var tx jeton.Transaction
	if asked.Absent != nil {
		tx.If(jeton.RecordAbsent(asked.Absent.Kind, jeton.Key(asked.Absent.Key)))
	}
	for _, it := range asked.Puts {
		tx.Then.PutRecord(jeton.NewRecord{Kind: it.Kind, Key: jeton.Key(it.Key), Value: []byte(it.Value)})
	}
	done, err := tenant.Transact(ctx, &tx)
	if done.Otherwise {
		return response{"outcome": "unmet"}, err
	}
	return response{"outcome": "done"}, err
}

func ofRevocations(ctx context.Context, tenant *jeton.Tenant, asked question) (response, error) {
	subject, client := asked.Subject.text, asked.Client.text
	switch asked.Do {
	case "log_out":
		it, err := tenant.LogOut(ctx, subject, "")
		return revoked(it.Position, err)
	case "log_out_all_users":
		count, err := tenant.LogOutAllUsers(ctx, "")
		return revoked(count.Position, err)
	case "reauthenticate":
		return revoked(tenant.RequireReauthentication(ctx, subject, ""))
	case "revoke_where":
		if asked.RequestID != "" {
			ctx = jeton.WithRequestID(ctx, [16]byte([]byte(asked.RequestID)))
		}
		it, err := tenant.RevokeWhere(ctx, criteria(asked)...)
		return revoked(it.Position, err)
	case "revoke":
		it, err := tenant.RevokeFamily(ctx, asked.Family, "")
		return revoked(it.Position, err)
	case "revoke_token":
		it, err := tenant.RevokeToken(ctx, asked.Token, client)
		return revoked(it.Position, err)
	case "revoke_access":
		it, err := tenant.RevokeAccessToken(ctx, asked.JTI, client, time.UnixMilli(asked.ExpiresAt))
		return revoked(it.Position, err)
	case "suspend":
		_, err := tenant.Suspend(ctx, jeton.Subject(subject), "")
		return response{"outcome": "suspended"}, err
	case "resume":
		_, err := tenant.Resume(ctx, jeton.Subject(subject))
		return response{"outcome": "resumed"}, err
	case "get_revocation":
		_, err := tenant.GetRevocation(ctx, asked.Position)
		return response{"outcome": "found"}, err
	case "position":
		position, err := tenant.Position(ctx)
		return response{"outcome": "found", "position": position}, err
	case "check":
		denied, err := tenant.CheckAccess(ctx, []jeton.Claims{asked.Claims.claims()})
		if err == nil && denied[0] != nil {
			err = denied[0]
		}
		return verdict(err)
	case "track_access":
		place, err := tenant.TrackAccessToken(ctx, asked.Claims.claims(), time.Time{})
		return response{"outcome": "tracked", "uri": place.URI}, err
	case "send_signal":
		_, err := tenant.SendSignal(ctx, subject, asked.Event, asked.Details)
		return response{"outcome": "sent"}, err
	}
	return nil, nil
}

func revoked(position uint64, err error) (response, error) {
	return response{"outcome": "revoked", "position": position}, err
}

func criteria(asked question) (all []jeton.Criterion) {
	if asked.Subject.isNamed {
		all = append(all, jeton.WhereSubject(asked.Subject.text))
	}
	if asked.Client.isNamed {
		all = append(all, jeton.WhereClient(asked.Client.text))
	}
	if asked.Device.isNamed {
		all = append(all, jeton.WhereDevice(asked.Device.text))
	}
	if asked.CreatedBefore != nil {
		all = append(all, jeton.CreatedBefore(time.UnixMilli(*asked.CreatedBefore)))
	}
	return all
}

func verdict(err error) (response, error) {
	if _, ok := errors.AsType[*jeton.AccessDenied](err); ok {
		return response{"outcome": "denied"}, nil
	}
	if errors.Is(err, jeton.ErrStale) {
		return response{"outcome": "stale"}, nil
	}
	return response{"outcome": "active"}, err
}
