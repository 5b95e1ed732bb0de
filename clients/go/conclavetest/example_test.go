package conclavetest_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

func ExampleNewAttempt() {
	type Pair struct{ A, B int }
	add := conclave.NewTask[Pair, int]("add", "sums")
	router := conclave.Router(add.Handle(func(ctx context.Context, _ *conclave.Job, p Pair) (int, error) {
		return p.A + p.B, ctx.Err()
	}))
	job, err := add.Job(Pair{2, 3})
	if err != nil {
		log.Fatal(err)
	}

	outcome := conclavetest.NewAttempt(job).Run(context.Background(), router)
	fmt.Println(outcome.State, string(outcome.Result))

	cancelled := conclavetest.NewAttempt(job)
	cancelled.Interrupt(conclave.ErrJobCancelled)
	outcome = cancelled.Run(context.Background(), router)
	fmt.Println(outcome.State, outcome.Err)
	// Output:
	// done 5
	// lost context canceled
}

func ExampleNewLock() {
	migrate := func(lock *conclave.Lock) error {
		defer lock.Unlock(context.Background())
		return context.Cause(lock.Context())
	}

	lock, grant := conclavetest.NewLock("schema", 7)
	grant.Lose(conclave.ErrSessionExpired)
	fmt.Println(errors.Is(migrate(lock), conclave.ErrSessionLost), grant.IsReleased())
	// Output: true true
}
