package conclave

// A key is unique in its queue, and the cluster knows nothing of tasks. So it would drop the call of one task
// as a duplicate of another task's job, or overwrite that job.

import (
	"context"

	pb "conclave.example/conclave/conclavepb"
)

func putKeyedTask(ctx context.Context, q Queue, task string, job NewJob) (uint64, error) {
	if job.Replace {
		for holder, err := range q.Find(ctx, HasKey(job.Key), onlyTaskHeads) {
			if err == nil {
				err = checkKeyHolder(holder, task, job.Key)
			}
			if err != nil && !isDeniedByCluster(err) {
				return 0, err
			}
		}
	}
	receipts, err := q.Submit(ctx, job)
	if err != nil {
		return 0, err
	}
	if receipts[0].IsDuplicate && !job.Replace {
		if holder, err := q.Job(receipts[0].Number).lookUp(ctx, taskHeadBytes); err != nil {
			return 0, err
		} else if err := checkKeyHolder(holder, task, job.Key); err != nil {
			return 0, err
		}
	}
	return receipts[0].Number, nil
}

func onlyTaskHeads(search *pb.FindJobsRequest) error {
	search.BodyBytesMax = taskHeadBytes
	return nil
}

// checkKeyHolder accepts nil, for a job that is gone or may not be read.
func checkKeyHolder(holder *pb.JobInfo, task, key string) error {
	if mayBeTask(holder.GetJob().GetBody(), task) {
		return nil
	}
	return newError(ErrInvalid, "task %q: the key %q belongs to job %d, which is no call of this task; "+
		"give each task its own keys, such as %q", task, key, holder.Number, task+"/"+key)
}
