package conclave

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

// BatchProgress counts the jobs of a batch; see [NewJob.Batch].
type BatchProgress struct {
	// Finished means that the batch has no unfinished job, or never had one. A finished batch keeps its
	// counts for an hour, and jobs that join it continue them until it has released a job that awaited it.
	Finished bool
	// Total is the sum of the other five. Cancelled jobs count as finished. A dead job keeps the
	// batch unfinished until it is redriven or deleted.
	Total, Done, Cancelled, Waiting, Claimed, Dead uint64
	// FirstDead is the lowest number of a dead job; 0: none.
	FirstDead uint64
	// AwaitedBy counts the jobs that are held for the batch.
	AwaitedBy uint64
}

// BatchOutcome is what had become of a batch's jobs when it stopped holding a job; see [Job.Awaited].
type BatchOutcome struct {
	Batch string
	// Dead is above 0 only for a job with [NewJob.EvenIfFailed].
	Done, Dead, Cancelled uint64
}

// BatchProgress returns the progress of the batch with this name. It is linearizable.
func (c *Client) BatchProgress(ctx context.Context, name string) (BatchProgress, error) {
	batch, err := pb.NewQueueClient(c.reading()).ShowBatch(ctx, &pb.ShowBatchRequest{Name: name})
	if err != nil {
		return BatchProgress{}, err
	}
	return BatchProgress{
		Finished: batch.Finished, Total: batch.Total, Done: batch.Done, Cancelled: batch.Cancelled,
		Waiting: batch.Waiting, Claimed: batch.Claimed, Dead: batch.Dead,
		FirstDead: batch.FirstDead, AwaitedBy: batch.AwaitedBy,
	}, nil
}
