package jeton_test

import (
	"testing"

	jeton "github.com/jeton-store/jeton/packages/go"
	"github.com/jeton-store/jeton/packages/go/jetontest"
)

func TestCopiesOfATransactionKeepTheirOwnStepsAndConditions(t *testing.T) {
	client := must[*jeton.Client](t)(jeton.New(jeton.Config{Endpoints: []string{jetontest.Dev(t)}}))
	defer client.Close()
	var common jeton.Transaction
	for _, key := range []string{"a", "b", "c"} { // Three appends leave spare slice capacity that copies could share.
		common.If(jeton.RecordAbsent("note", jeton.Key(key)))
		common.Then.PutRecord(jeton.NewRecord{Kind: "note", Key: jeton.Key(key)})
	}
	own := common
	other := common
	own.If(jeton.RecordAbsent("note", jeton.Key("own")))
	other.If(jeton.RecordExists("note", jeton.Key("other")))
	own.Then.PutRecord(jeton.NewRecord{Kind: "note", Key: jeton.Key("own")})
	other.Then.PutRecord(jeton.NewRecord{Kind: "note", Key: jeton.Key("other")})

	tenant := client.Tenant("default")
	must[jeton.TransactionResult](t)(tenant.Transact(t.Context(), &own))
	must[jeton.Record](t)(tenant.GetRecord(t.Context(), "note", jeton.Key("own")))
}
