package jeton

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
)

const redactedText = "(hidden)"

// hidden is embedded in types that hold secrets, to redact them from formatted output and logs.
type hidden struct{}

// Format implements [fmt.Formatter].
func (hidden) Format(state fmt.State, _ rune) { _, _ = io.WriteString(state, redactedText) }

// LogValue implements [slog.LogValuer].
func (hidden) LogValue() slog.Value { return slog.StringValue(redactedText) }

// MarshalText implements [encoding.TextMarshaler]. It always fails.
func (hidden) MarshalText() ([]byte, error) {
	return nil, errors.New("jeton: secrets are not marshalled: convert them to a string first")
}

// Secret is a string that is redacted when printed or logged. Convert it to a string to read it.
type Secret string

// Format implements [fmt.Formatter].
func (Secret) Format(state fmt.State, verb rune) { hidden{}.Format(state, verb) }

// LogValue implements [slog.LogValuer].
func (Secret) LogValue() slog.Value { return hidden{}.LogValue() }

// MarshalText implements [encoding.TextMarshaler]. It always fails.
func (Secret) MarshalText() ([]byte, error) { return hidden{}.MarshalText() }
