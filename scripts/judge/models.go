package main

import (
	"fmt"
	"strings"
)

// models holds the initial state of each model. The models reimplement those of crates/harness/src/linear from the
// manual. Each step returns the next state, and whether the observed response is legal.
var models = map[string]state{
	"Family": family{}, "Lock": lock{}, "Record": record{},
	"Session": session("Unknown"), "Subject": subject(" "), "Watch": watch(""),
}

type state interface {
	step(Operation) (state, bool)
}

// family models a token family. Its digest identifies the newest token, and is empty until a caller has observed that
// token.
type family struct {
	newest  uint64
	digest  string
	revoked bool
}

func (s family) step(op Operation) (state, bool) {
	switch {
	case op.Do == "Revoke":
		return family{s.newest, s.digest, true}, true
	case op.Do == "Validate":
		return s, op.responseMatches("%t", op.Presented == s.newest && !s.revoked)
	case s.revoked:
		return s, op.responseMatches(`{"is":"Revoked"}`)
	case op.Presented == s.newest:
		// A retried rotation may report a later state, in which the token is superseded or revoked.
		digest, _ := op.content("Rotated")
		_, replayed := op.content("Replayed")
		return family{s.newest + 1, digest, false}, !replayed
	case op.Presented+1 == s.newest && op.Answer != nil:
		digest, replayed := op.content("Replayed")
		return family{s.newest, digest, false}, replayed && (s.digest == "" || s.digest == digest)
	}
	return s, op.responseMatches(`{"is":"Superseded","of":{"newest":%d}}`, s.newest)
}

// lock models a lock. The field fence is the holder's fence, or 0 until it is observed. The field highest is the
// highest fence observed.
type lock struct {
	held                   bool
	holder, fence, highest uint64
}

func (s lock) step(op Operation) (state, bool) {
	holds := s.held && s.holder == op.Holder
	var holder, fence uint64
	switch {
	case op.Do == "Release" && holds:
		return lock{highest: s.highest}, op.responseMatches("true")
	case op.Do == "Release":
		return s, op.responseMatches("false")
	case op.Do == "Acquire" && s.held:
		return s, op.responseMatches(`{"is":"HeldBy","of":%d}`, s.holder)
	case op.Do == "Acquire" && op.Answer == nil:
		return lock{true, op.Holder, 0, s.highest}, true
	case op.Do == "Acquire":
		read, _ := fmt.Sscanf(string(op.Answer), `{"is":"Granted","of":%d}`, &fence)
		return lock{true, op.Holder, fence, fence}, read == 1 && fence > s.highest
	case !s.held:
		return s, op.responseMatches("null")
	}
	read, _ := fmt.Sscanf(string(op.Answer), "[%d,%d]", &holder, &fence)
	possible := fence == s.fence || s.fence == 0 && fence > s.highest
	return lock{true, holder, fence, fence}, read == 2 && holder == s.holder && possible
}

// record models a record. Version 0 means that the record doesn't exist.
type record struct {
	version, value uint64
	consumed       bool
}

func (s record) step(op Operation) (state, bool) {
	exists := s.version > 0
	switch {
	case op.Do == "Get" && exists:
		return s, op.responseMatches("[%d,%d]", s.version, s.value)
	case op.Do == "Get":
		return s, op.responseMatches("null")
	case op.Do == "Delete":
		return record{consumed: s.consumed}, op.responseMatches("%t", exists)
	case s.consumed:
		return s, op.responseMatches(`{"Err":{"is":"Consumed"}}`)
	case !exists && (op.Do == "Consume" || op.When.Is == "Version"):
		return s, op.responseMatches(`{"Err":{"is":"Missing"}}`)
	case op.Do == "Consume":
		return record{s.version + 1, 0, true}, op.responseMatches(`{"Ok":%d}`, s.value)
	case exists && op.When.Is == "Absent":
		return s, op.responseMatches(`{"Err":{"is":"Exists"}}`)
	case op.When.Is == "Version" && op.When.Of != s.version:
		return s, op.responseMatches(`{"Err":{"is":"Changed","of":%d}}`, s.version)
	}
	return record{s.version + 1, op.Value, false}, op.responseMatches(`{"Ok":%d}`, s.version+1)
}

type session string

func (s session) step(op Operation) (state, bool) {
	switch {
	case op.Do == "Create" && s == "Unknown":
		return session("Active"), op.responseMatches("true")
	case op.Do == "Create":
		return s, op.responseMatches("false")
	case op.Do == "End" && s == "Active":
		return session("Ended"), op.responseMatches(`"Active"`)
	}
	return s, op.responseMatches("%q", s)
}

// subject models a user's active logins as a list of numbers, each surrounded by spaces.
type subject string

func (s subject) step(op Operation) (state, bool) {
	login := fmt.Sprintf("%d ", op.Login)
	switch op.Do {
	case "LogIn":
		return s + subject(login), true
	case "LogOutEverywhere":
		return subject(" "), true
	}
	return s, op.responseMatches("%t", strings.Contains(string(s), " "+login))
}

// watch models the revocation feed as an ordered list of user numbers.
type watch string

func (s watch) step(op Operation) (state, bool) {
	if op.Do == "Revoke" {
		return s + watch(fmt.Sprintf("%d ", op.Subject)), true
	}
	if revoked := strings.Fields(string(s)); op.Place < len(revoked) {
		return s, op.responseMatches("%s", revoked[op.Place])
	}
	return s, op.responseMatches("null")
}
