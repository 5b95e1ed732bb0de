package main

import (
	"context"
	"fmt"
	"time"

	pb "conclave.example/conclave/conclavepb"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// conclaveBacklog is a queue of Conclave, used through one member.
type conclaveBacklog struct{ address, name string }

func (q conclaveBacklog) connect() *grpc.ClientConn {
	const windowBytes = 16 << 20
	connection, err := grpc.NewClient(q.address, grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(windowBytes), grpc.WithInitialConnWindowSize(windowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(windowBytes)))
	must(err)
	return connection
}

// producer has a session, so that a retry enqueues nothing twice. It outlasts any run unrenewed.
func (q conclaveBacklog) producer() func([][]byte) {
	ctx, connection := context.Background(), q.connect()
	open := &pb.OpenSessionRequest{TtlMs: uint64((24 * time.Hour).Milliseconds())}
	session := retried(func() (*pb.OpenSessionResponse, error) { return pb.NewSessionClient(connection).Open(ctx, open) })
	queue, sent := pb.NewQueueClient(connection), uint64(0)
	return func(bodies [][]byte) {
		put := &pb.PutJobsRequest{SessionId: session.SessionId, Number: &pb.RequestNumber{Request: sent + 1, Acknowledged: sent}}
		for _, body := range bodies {
			put.Jobs = append(put.Jobs, &pb.NewJob{Queue: q.name, Body: body})
		}
		retried(func() (*pb.PutJobsResponse, error) { return queue.Put(ctx, put) })
		sent++
	}
}

// retried repeats a call while the cluster is unavailable or overloaded.
func retried[T any](call func() (T, error)) T {
	for ; ; time.Sleep(50 * time.Millisecond) {
		response, err := call()
		if status.Code(err) != codes.Unavailable && reasonOf(err) != "OVERLOADED" {
			must(err)
			return response
		}
	}
}

func reasonOf(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info.Reason
		}
	}
	return ""
}

// work counts a job as finished once its report is confirmed.
func (q conclaveBacklog) work(prefetch int, handle func([]byte) bool, finished func(int)) {
	stream, err := pb.NewQueueClient(q.connect()).Work(context.Background())
	must(err)
	start := &pb.WorkStart{Queue: q.name, Credit: uint32(prefetch), TimeoutMs: uint64(stallTimeout.Milliseconds())}
	must(stream.Send(&pb.WorkRequest{Request: &pb.WorkRequest_Start{Start: start}}))
	// The number of jobs in each unconfirmed report.
	var reported []int
	var last uint64
	for {
		response, err := stream.Recv()
		must(err)
		if done := response.GetFinished(); done != nil && len(done.Stale) == 0 {
			finished(reported[0])
			reported = reported[1:]
			continue
		}
		if response.GetJobs() == nil {
			panic(fmt.Sprintf("the worker got %v", response))
		}
		report, jobs := &pb.FinishJobsRequest{}, response.GetJobs().Jobs
		for _, job := range jobs {
			// Numbers also order the jobs of different producers.
			if job.Number <= last || job.Attempt != 1 {
				panic(fmt.Sprintf("attempt %d of job number %d came after number %d", job.Attempt, job.Number, last))
			}
			last = job.Number
			if claim := (&pb.JobClaim{Number: job.Number, Token: job.Token}); handle(job.Job.Body) {
				report.Acks = append(report.Acks, claim)
			} else {
				report.Nacks = append(report.Nacks, &pb.JobNack{Claim: claim, Dead: true})
			}
		}
		must(stream.Send(&pb.WorkRequest{Request: &pb.WorkRequest_Finish{Finish: report}}))
		reported = append(reported, len(jobs))
	}
}

func (q conclaveBacklog) deadBodies() (bodies [][]byte) {
	queue := pb.NewQueueClient(q.connect())
	show := &pb.ShowJobsRequest{Queue: q.name, Which: pb.ShowJobsRequest_DEAD}
	for {
		page := retried(func() (*pb.ShowJobsResponse, error) { return queue.Show(context.Background(), show) })
		for _, job := range page.Jobs {
			bodies, show.After = append(bodies, job.Job.Body), job.Number
		}
		if !page.More {
			return bodies
		}
	}
}
