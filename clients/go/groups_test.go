package conclave_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"conclave.example/conclave"
	pb "conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

func hourly(jobs uint32) *pb.GroupRate {
	return &pb.GroupRate{RateMax: &jobs, RatePeriodMs: new(uint64(3_600_000)), BurstMax: &jobs}
}

// inGroups returns a job for each letter, which is its group.
func inGroups(letters string) (jobs []conclave.NewJob) {
	for _, letter := range letters {
		jobs = append(jobs, conclave.NewJob{Group: string(letter)})
	}
	return jobs
}

func namesOf(groups []*pb.GroupInfo) (names string) {
	for _, group := range groups {
		names += group.Name
	}
	return names
}

// runOnce runs one job that returns verdict, and waits for its report.
func runOnce(t *testing.T, ctx context.Context, q conclave.Queue, verdict error) {
	t.Helper()
	once, stop := context.WithCancel(ctx)
	defer stop()
	ok(t, q.Work(once, func(context.Context, *conclave.Job) error { stop(); return verdict }))
}

func TestEachGroupHasItsRate(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{GroupRate: new(1), GroupRatePeriod: new(time.Hour)}))
	ok(t, q.LimitGroup(ctx, "b", hourly(2), new(uint32(4))))
	numbers := putMany(t, ctx, q, append(inGroups("aabbb"), conclave.NewJob{Group: "c", Delay: time.Hour})...)
	drains(t, ctx, q, succeed, 4, 0, 0, 2) // The slow groups do not keep it from skipping the delay.

	info, own := must(q.Info(ctx))(t), must(q.Group(ctx, "b"))(t)
	same(t, []uint64{uint64(info.GroupRate.GetRateMax()), info.RateLimitedGroups}, 1, 2)
	same(t, []uint32{own.Rate.GetRateMax(), own.Concurrency}, 2, 4)
	equal(t, must(q.Job(numbers[1]).Status(ctx))(t).GroupInfo.GetAtRateLimit(), true)

	ok(t, q.LimitGroup(ctx, "b", &pb.GroupRate{RateMax: new(uint32(20)), RatePeriodMs: new(uint64(1000))}, nil))
	equal(t, must(q.Group(ctx, "b"))(t).Concurrency, 4)
	drains(t, ctx, q, succeed, 1, 0, 0, 1)
}

func TestGroupsArePausedAndListed(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	putMany(t, ctx, q, inGroups("abbbccd")...)
	ok(t, q.PauseGroup(ctx, "a"))
	ok(t, q.PauseGroupFor(ctx, "c", time.Hour))
	ok(t, q.PauseGroupFor(ctx, "d", 0))
	equal(t, namesOf(must(q.Groups(ctx, 2))(t)), "bc")
	equal(t, namesOf(must(q.PausedGroups(ctx, 10))(t)), "ca")
	equal(t, must(q.Group(ctx, "unused"))(t), nil)

	drains(t, ctx, q, succeed, 6, 0, 0, 1) // It leaves the pause that has no end.
	ok(t, q.ResumeGroup(ctx, "a"))
	drains(t, ctx, q, succeed, 1, 0, 0, 0)
}

func TestDrainKeepsTheDelaysInAGroupWhosePauseHasNoEnd(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	putMany(t, ctx, q, conclave.NewJob{Group: "a", Delay: time.Hour})
	ok(t, q.PauseGroup(ctx, "a"))
	drains(t, ctx, q, succeed, 0, 0, 0, 1)
	equal(t, must(q.Info(ctx))(t).Delayed, 1)
}

func TestAllGroupsTakesSeveralPages(t *testing.T) {
	ctx, name := begin(t)
	q, jobs := shared.Client(t).Queue(name), make([]conclave.NewJob, 1001)
	var want, got []string
	for i := range jobs {
		jobs[i].Group = fmt.Sprintf("%04d", i)
		want = append(want, jobs[i].Group)
	}
	putMany(t, ctx, q, jobs...)
	for group, err := range q.AllGroups(ctx) {
		got = append(got, must(group, err)(t).Name)
	}
	same(t, got, want...)
}

func TestBadCallsForGroupsChangeNothing(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	guarded := q.Guarded(conclave.Guard{Name: name, Token: 1})
	for _, err := range []error{
		q.PauseGroup(ctx, ""), q.PauseGroupFor(ctx, "a", -time.Second), errOf(q.Group(ctx, "")),
		errOf(q.Groups(ctx, 0)), errOf(q.Groups(ctx, 1001)), guarded.PauseGroup(ctx, "a"),
	} {
		is(t, err, conclave.ErrInvalid)
	}
	equal(t, must(q.Info(ctx))(t).Settings, nil)
}

func TestSnoozeGroupPausesOnlyThatGroup(t *testing.T) {
	ctx, name := begin(t)
	q := shared.Client(t).Queue(name)
	ok(t, q.Configure(ctx, conclave.QueueOptions{Unordered: new(true)}))
	numbers := putMany(t, ctx, q, inGroups("aab")...)
	runOnce(t, ctx, q, conclave.SnoozeGroup(time.Hour))
	for _, number := range numbers[:2] {
		status := must(q.Job(number).Status(ctx))(t)
		equal(t, status.Status, conclave.JobBlocked)
		equal(t, status.GroupInfo.GetPaused() && status.Attempts == 0, true)
	}
	equal(t, receive(t, step(t, ctx, q, 1)).Group, "b")
}

func TestDrainSkipsPausesInTheirOrder(t *testing.T) {
	ctx, name := begin(t)
	q, order := shared.Client(t).Queue(name), ""
	putMany(t, ctx, q, conclave.NewJob{Group: "a"}, conclave.NewJob{Group: "b", Delay: time.Hour})
	drains(t, ctx, q, func(_ context.Context, job *conclave.Job) error {
		if order += job.Group; order == "a" || order == "aa" { // The second pause ends after the delay.
			return conclave.SnoozeGroup(40 * time.Minute)
		}
		return nil
	}, 2, 0, 2, 0)
	equal(t, order, "aaba")
}

func TestSnoozeGroupWithoutPermissionSnoozesTheJob(t *testing.T) {
	ctx, name := begin(t)
	cluster := conclavetest.Start(t, conclavetest.Options{})
	for _, arguments := range []string{"user add root", "user grant root root", "user add ann", "user grant ann root", "auth enable"} {
		administer(t, ctx, cluster, arguments, "pw")
	}
	config := conclave.Config{Endpoints: cluster.Config.Endpoints, User: "root", Password: "pw", Timeout: testTimeout}
	q := connect(t, config).Queue(name)
	config.User = "ann"
	ann, log := logging(t, config)
	number := putMany(t, ctx, q, inGroups("a")...)[0]
	job := receive(t, step(t, ctx, ann.Queue(name), 1))
	administer(t, ctx, cluster, "user revoke ann root", "")
	job.verdict <- conclave.SnoozeGroup(time.Hour)
	equal(t, awaitStatus(t, ctx, q.Job(number), conclave.JobDelayed).GroupInfo, nil)
	equal(t, log.count("cannot snooze a group"), 1)
}
