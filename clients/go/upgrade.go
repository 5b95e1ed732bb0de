package conclave

// The client supports servers of 0.1.7, which silently drop two fields of 0.2.0: a waiter would run without its batch, and
// a queue would delete the schedule of another. A call with such a field therefore first asks for the apply version in
// force. Once that is 11, every member knows the fields, whichever one a proxy picks. The version of a cluster never falls
// while a session lasts, so a session asks only until then.

import (
	"context"
	"slices"
	"time"

	pb "conclave.example/conclave/conclavepb"
)

// applyVersion020 is the apply version that 0.2.0 has introduced.
const applyVersion020 = 11

// require020 fails unless the cluster's upgrade to 0.2.0 is finished. feature names what needs it.
func require020(ctx context.Context, conn caller, feature string) error {
	conn.isRead, conn.isMultiplexed = true, false // A channel does not serve the status.
	for started := time.Now(); ; sleep(ctx, backoff(20)) {
		status, err := pb.NewClusterClient(conn).Status(ctx, &pb.StatusRequest{})
		if err != nil || status.ApplyVersion >= applyVersion020 {
			return err
		} else if status.ApplyVersion > 0 || time.Since(started) >= conn.client.config.Timeout { // A new cluster has none at first.
			return newError(ErrUpgradeUnfinished, "%s needs servers of 0.2.0 or later whose upgrade is finished", feature)
		}
	}
}

// checkSupport fails if the cluster could ignore a field of these jobs.
func (r request) checkSupport(ctx context.Context, jobs []*pb.NewJob) error {
	if !slices.ContainsFunc(jobs, (*pb.NewJob).GetRejectUnknownBatches) || r.session.isOn020.Load() {
		return nil
	}
	err := require020(ctx, r.caller, "a job with After but without AllowEmpty")
	if err == nil {
		r.session.isOn020.Store(true)
	}
	return err
}
