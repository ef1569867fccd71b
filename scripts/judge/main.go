// Command judge checks histories for linearizability with Porcupine, and compares the results with those recorded in
// the files. See scripts/judge-histories.
package main

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// History is a file that crates/harness/src/linear/export.rs wrote.
type History struct {
	Model string
	// Linearizable is the verdict of our checker; nil if it gave up.
	Linearizable *bool
	Calls        []struct {
		Caller    int
		Invoked   int64
		Returned  *int64
		Operation Operation
	}
}

// Operation is the union of the fields of all models' operations. Answer is the raw JSON response, or nil if the
// outcome is unknown.
type Operation struct {
	Do                                       string
	Presented, Holder, Value, Login, Subject uint64
	Place                                    int
	When                                     struct {
		Is string
		Of uint64
	}
	Answer json.RawMessage
}

// responseMatches reports whether the response equals the formatted string or is unknown.
func (op Operation) responseMatches(format string, values ...any) bool {
	return op.Answer == nil || string(op.Answer) == fmt.Sprintf(format, values...)
}

// content returns the payload of the response, if the response is the named variant.
func (op Operation) content(name string) (string, bool) {
	content, found := strings.CutPrefix(string(op.Answer), fmt.Sprintf(`{"is":%q,"of":`, name))
	if !found {
		return "", false
	}
	return content, true
}

func checkHistory(path string) (history History, verdict porcupine.CheckResult, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &history)
	}
	initial, known := models[history.Model]
	if err == nil && !known {
		err = fmt.Errorf("there is no model %q in scripts/judge/models.go", history.Model)
	}
	if err != nil {
		return history, "", err
	}
	var operations []porcupine.Operation
	for _, call := range history.Calls {
		// Porcupine treats a call and a response at the same tick as concurrent, but our checker orders the call later.
		// Doubling the ticks encodes that order.
		operation := porcupine.Operation{
			ClientId: call.Caller, Call: 2*call.Invoked + 1, Return: math.MaxInt64, Input: call.Operation,
		}
		if call.Returned != nil {
			operation.Return = 2 * *call.Returned
		} else {
			call.Operation.Answer = nil
			operation.Input = call.Operation
		}
		operations = append(operations, operation)
	}
	model := porcupine.Model{
		Init: func() any { return initial },
		Step: func(before, input, _ any) (bool, any) {
			after, possible := before.(state).step(input.(Operation))
			return possible, after
		},
	}
	return history, porcupine.CheckOperationsTimeout(model, operations, time.Minute), nil
}

func main() {
	paths, _ := filepath.Glob(filepath.Join(os.Args[1], "*.json"))
	counts := map[porcupine.CheckResult]int{}
	hasFailed := len(paths) == 0
	for _, path := range paths {
		history, verdict, err := checkHistory(path)
		counts[verdict]++
		ours := history.Linearizable
		switch {
		case err != nil:
			fmt.Printf("%s: %v\n", path, err)
			hasFailed = true
		case ours != nil && verdict != porcupine.Unknown && *ours != (verdict == porcupine.Ok):
			fmt.Printf("%s: our checker says linearizable: %t, Porcupine says %s\n", path, *ours, verdict)
			hasFailed = true
		}
	}
	fmt.Printf("%d histories: %d linearizable, %d not, %d undecided by Porcupine\n", len(paths),
		counts[porcupine.Ok], counts[porcupine.Illegal], counts[porcupine.Unknown])
	if hasFailed {
		os.Exit(1)
	}
	fmt.Println("both checkers agree")
}
