// A closed-loop load generator for etcd, built on its official client.
//
// A token is the number family * 2^32 + generation, in 32 digits. Callers therefore don't store
// tokens, and etcd's final state shows how often each family rotated. Each operation is logged in
// the format of `pgbench --log`.
//
// Exit code 2: etcd refused an operation, such as a rotation whose token is not the current one.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	tokenLife = 30 * 24 * time.Hour
	// Seconds that a lock's session outlives its holder.
	sessionTTL = 60
	// The number of puts per transaction during the initial fill. etcd allows at most 128.
	fillBatchSize = 128
)

var errRefused = errors.New("refused")

// operation runs a caller's operation number `turn`. Each caller owns every `callers`-th key.
type operation func(ctx context.Context, caller, turn int) error

type done struct {
	at   time.Time
	took time.Duration
}

type load struct {
	client  *clientv3.Client
	session *concurrency.Session
	callers int
	keys    int
}

func token(family, generation int) string {
	return fmt.Sprintf("%032d", family<<32|generation)
}

func tokenKey(family int) string { return fmt.Sprintf("token/%08d", family) }

func familyKey(family int) string { return fmt.Sprintf("family/%08d", family) }

// place returns the key for a caller's turn, and how often the caller has used that key.
func (l *load) place(caller, turn int) (key, visits int) {
	share := (l.keys-1-caller)/l.callers + 1
	return caller + l.callers*(turn%share), turn / share
}

func (l *load) rotate(ctx context.Context, caller, turn int) error {
	family, generation := l.place(caller, turn)
	presented, successor := token(family, generation), token(family, generation+1)
	expires := strconv.FormatInt(time.Now().Add(tokenLife).Unix(), 10)
	return l.ifEqual(ctx, tokenKey(family), presented,
		clientv3.OpPut(tokenKey(family), successor),
		// The spent token and the expiry share a key: one put less.
		clientv3.OpPut(familyKey(family), presented+" "+expires))
}

func (l *load) consume(ctx context.Context, caller, turn int) error {
	record := caller + l.callers*turn
	return l.ifEqual(ctx, tokenKey(record), token(record, 0), clientv3.OpDelete(tokenKey(record)))
}

func (l *load) ifEqual(ctx context.Context, key, value string, then ...clientv3.Op) error {
	equal := clientv3.Compare(clientv3.Value(key), "=", value)
	answer, err := l.client.Txn(ctx).If(equal).Then(then...).Commit()
	if err == nil && !answer.Succeeded {
		return errRefused
	}
	return err
}

// read performs a linearizable read, which is etcd's default.
func (l *load) read(ctx context.Context, caller, turn int) error {
	family, _ := l.place(caller, turn)
	answer, err := l.client.Get(ctx, tokenKey(family))
	if err == nil && len(answer.Kvs) != 1 {
		return errRefused
	}
	return err
}

func (l *load) lock(ctx context.Context, caller, turn int) error {
	name, _ := l.place(caller, turn)
	mutex := concurrency.NewMutex(l.session, fmt.Sprintf("lock/%08d", name))
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

// fill resets every key to its first token.
func (l *load) fill(ctx context.Context) error {
	for first := 0; first < l.keys; first += fillBatchSize {
		var puts []clientv3.Op
		for key := first; key < l.keys && key < first+fillBatchSize; key++ {
			puts = append(puts, clientv3.OpPut(tokenKey(key), token(key, 0)))
		}
		if _, err := l.client.Txn(ctx).Then(puts...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

// count prints the number of tokens, and the sum of their generations.
func (l *load) count(ctx context.Context) error {
	answer, err := l.client.Get(ctx, "token/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	rotations := 0
	for _, pair := range answer.Kvs {
		number, err := strconv.Atoi(string(pair.Value))
		if err != nil {
			return err
		}
		rotations += number & 0xffffffff
	}
	fmt.Println(len(answer.Kvs), rotations)
	return nil
}

// call runs one caller until it runs out of time, turns or records.
func (l *load) call(ctx context.Context, operation operation, caller, turn, turns int,
	until time.Time, once bool) ([]done, error) {
	var log []done
	for ; len(log) < turns; turn++ {
		began := time.Now()
		if began.After(until) || once && caller+l.callers*turn >= l.keys {
			break
		}
		if err := operation(ctx, caller, turn); err != nil {
			return log, err
		}
		at := time.Now()
		log = append(log, done{at, at.Sub(began)})
	}
	return log, nil
}

func write(path string, logs [][]done) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	out := bufio.NewWriter(file)
	for caller, log := range logs {
		for number, done := range log {
			micros := done.at.UnixMicro()
			fmt.Fprintln(out, caller, number, done.took.Microseconds(), 0, micros/1e6, micros%1e6)
		}
	}
	return out.Flush()
}

func run() error {
	endpoint := flag.String("endpoint", "", "address of the node that leads")
	name := flag.String("operation", "", "fill, count, rotate, read, consume or lock")
	callers := flag.Int("callers", 1, "operations in flight")
	keys := flag.Int("keys", 1, "keys that they share")
	seconds := flag.Int("seconds", 3600, "how long")
	turns := flag.Int("turns", 1<<40, "how many operations each, at most")
	firstTurn := flag.Int("first-turn", 0, "the number of each caller's first operation")
	path := flag.String("log", os.DevNull, "file for the log")
	flag.Parse()

	ctx := context.Background()
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{*endpoint}, DialTimeout: 10 * time.Second,
	})
	if err != nil {
		return err
	}
	defer client.Close()
	l := &load{client: client, callers: *callers, keys: *keys}
	var operation operation
	switch *name {
	case "fill":
		return l.fill(ctx)
	case "count":
		return l.count(ctx)
	case "rotate":
		operation = l.rotate
	case "read":
		operation = l.read
	case "consume":
		operation = l.consume
	case "lock":
		operation = l.lock
		l.session, err = concurrency.NewSession(client, concurrency.WithTTL(sessionTTL))
		if err != nil {
			return err
		}
		defer l.session.Close()
	default:
		return fmt.Errorf("no operation %q", *name)
	}

	logs, errs := make([][]done, *callers), make([]error, *callers)
	until := time.Now().Add(time.Duration(*seconds) * time.Second)
	var all sync.WaitGroup
	for caller := range logs {
		all.Add(1)
		go func(caller int) {
			defer all.Done()
			logs[caller], errs[caller] = l.call(
				ctx, operation, caller, *firstTurn, *turns, until, *name == "consume")
		}(caller)
	}
	all.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return write(*path, logs)
}

func main() {
	log.SetFlags(0)
	err := run()
	if errors.Is(err, errRefused) {
		log.Print(err)
		os.Exit(2)
	} else if err != nil {
		log.Fatal(err)
	}
}
