package main

// TestReadme runs this file together with the README's code.

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

// mockCustomers answers the first call for "a1" with this status, and sends the body of each call to the channel.
func mockCustomers(t *testing.T, status int) <-chan string {
	calls, limits := make(chan string, 100), make(chan string, 1)
	limits <- "3600"
	close(limits)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if string(body) == "a1" {
			if seconds, isLimited := <-limits; isLimited {
				w.Header().Set("Retry-After", seconds)
				w.WriteHeader(status)
			}
		}
		calls <- string(body)
	}))
	t.Cleanup(server.Close)
	hookURLs = map[string]string{"a": server.URL, "b": server.URL}
	return calls
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func enqueue(t *testing.T, q conclave.Queue, events ...string) {
	for _, event := range events {
		_, err := q.Put(t.Context(), conclave.NewJob{Group: event[:1], Body: []byte(event)})
		check(t, err)
	}
}

func expect(t *testing.T, calls <-chan string, events ...string) {
	t.Helper()
	for _, want := range events {
		if got := <-calls; got != want {
			t.Fatalf("got a call for %s, want %s", got, want)
		}
	}
}

func TestRetryAfterPausesOneCustomer(t *testing.T) {
	client, calls := conclavetest.NewClient(t), mockCustomers(t, http.StatusTooManyRequests)
	hooks := client.Queue("hooks")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error)
	go func() { done <- webhooks(ctx, client) }()
	enqueue(t, hooks, "a1", "a2")
	expect(t, calls, "a1")
	enqueue(t, hooks, "b1", "b2")
	expect(t, calls, "b1", "b2")
	stop()
	check(t, <-done)
	group, err := hooks.Group(t.Context(), "a")
	if !group.GetPaused() || group.GetLeftMs() < 3_000_000 || group.EffectiveRate.GetRateMax() != 5 {
		t.Fatalf("got %v and the error %v", group, err)
	}

	calls = mockCustomers(t, http.StatusServiceUnavailable)
	drained, err := conclavetest.Drain(t.Context(), hooks, deliver)
	if err != nil || drained.Snoozed != 1 || drained.Completed != 2 {
		t.Fatalf("got %+v and the error %v", drained, err)
	}
	expect(t, calls, "a1", "a1", "a2")
}

func TestRetryAfterMayBeADateOrMissing(t *testing.T) {
	tomorrow := time.Now().Add(24 * time.Hour).UTC().Format(http.TimeFormat)
	if retryAfter(tomorrow).Round(time.Hour) != 24*time.Hour || retryAfter("") != time.Minute {
		t.Fatal(retryAfter(tomorrow), retryAfter(""))
	}
}
