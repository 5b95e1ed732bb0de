package conclave

import (
	"context"
	"log/slog"
)

// shielded drops the records at which the application's log handler panics. The client logs right
// before it reports a job, and in goroutines where a panic would end the program.
type shielded struct{ handler slog.Handler }

func (s shielded) Enabled(ctx context.Context, level slog.Level) bool {
	defer ignorePanic()
	return s.handler.Enabled(ctx, level)
}

func (s shielded) Handle(ctx context.Context, record slog.Record) error {
	defer ignorePanic()
	return s.handler.Handle(ctx, record)
}

func (s shielded) WithAttrs(attributes []slog.Attr) slog.Handler {
	return s.derive(func() slog.Handler { return s.handler.WithAttrs(attributes) })
}

func (s shielded) WithGroup(name string) slog.Handler {
	return s.derive(func() slog.Handler { return s.handler.WithGroup(name) })
}

func (s shielded) derive(change func() slog.Handler) (derived shielded) {
	defer ignorePanic()
	derived = s
	return shielded{change()}
}
