//! The long help texts of `conclave queue`.

pub(super) const LIST: &str = "\
The last column shows a queue's problems:
  paused         no jobs are delivered until `conclave queue resume`
  full           the queue accepts no more jobs
  no workers     jobs are ready, but no worker is taking them; those that also serve other queues
                 may all be busy there
  concurrency limit, rate limit
                 jobs are ready, but held back by a limit of the queue or the rates of their groups
  groups wait    workers are idle because all jobs are blocked in their groups
  groups paused  some groups start no jobs; `conclave queue groups QUEUE --paused` lists them
  groups halted  dead jobs block their groups until they are redriven or cancelled
  jobs stopping  cancelled or timed-out jobs keep their places until their workers have stopped them
  jobs held      some jobs wait for a batch; see `conclave queue batch`
  suspects wait  some ready jobs have lost workers, so each worker runs only a few of them at once
  jobs fail      some jobs are waiting for a retry; `conclave queue peek` shows them
  dead jobs      some jobs have failed too often; see `conclave queue dead`

WAITING counts workers that wait for a job. OLDEST is the time since the oldest ready job was
enqueued. BLOCKED counts jobs that are due, but wait for others in their groups, for a paused group
or for a batch.

Notes on stderr name the dead jobs that halt groups and the batches that hold jobs, as do
`halted_by` and `held_for` in JSON. They cover up to 1,000 of a queue's oldest jobs, or of its
dead ones. `conclave queue show` explains any one job.";

pub(super) const PUT: &str = "\
If BODY is omitted or `-`, all of stdin is used as the body, byte for byte. The first job creates
the queue.

Examples:
  conclave queue put thumbnails cat.jpg
  conclave queue put thumbnails cat.jpg --priority 5 --header size=200x200
  conclave queue put reports all --unique monthly --delay 10m   skipped if the key has a job
  conclave queue put reports all --attempt-timeout 10m --wait   prints the result
  find . -name '*.jpg' | conclave queue put thumbnails --lines

Debouncing. Only the last body runs, once there has been no change for 5 seconds:
  conclave queue put sync v8 --unique doc-17 --replace --delay 5s

Fan-out and fan-in. The second job is held until every page is done:
  seq 500 | conclave queue put pages --lines --batch book-7
  conclave queue put bind book-7 --after book-7
Enqueue the --after job last. It is rejected if its batch is unknown, unless it has --allow-empty,
for a list that may have no items. It is dead if jobs of the batch were cancelled, unless it has
--even-if-failed. Jobs that could wait for each other are rejected.

A dead job halts its --group by default; see `conclave queue create --help`. If a dead job still
has the --unique key, the put fails, unless it has --replace.

Exit codes:
  73 queue full, or the --guard lock was lost; nothing was enqueued
  64 usage   69 cluster unreachable   1 any other failure
  75 session lost, or 128+n on signal n; stderr says whether jobs may have been enqueued
With --wait, the result is retained for an hour or the queue's retention, whichever is longer,
unless --keep-result is given. The exit codes of `conclave queue wait` also apply.";

pub(super) const WAIT: &str = "\
A finished job and its result are retained only if the job or its queue has --keep-result.
`conclave queue work` stores the command's stdout as the result. The wait continues across job
retries and cluster outages.

Exit codes:
  0 job completed   2 job completed, but its result was not kept or was dropped (0 with --no-result)
  1 job dead, cancelled or unknown   124 timed out
  64 usage   69 cluster unreachable";

pub(super) const WORK: &str = "\
The command receives the job's body on stdin, and these environment variables:
  CONCLAVE_QUEUE        the job's queue
  CONCLAVE_JOB          the job number
  CONCLAVE_JOB_TOKEN    the fencing token, which increases with each attempt
  CONCLAVE_JOB_ATTEMPT  1 for the first attempt, 2 for the second
  CONCLAVE_JOB_LAST_ATTEMPT  1 if the job is dead when this run fails, or else 0
  CONCLAVE_JOB_SNOOZES  how often the job was snoozed with a delay
  CONCLAVE_JOB_PROGRESS  the JSON that an earlier attempt gave `conclave queue progress`, or empty
  CONCLAVE_JOB_KEY      the key set with --unique, or empty
  CONCLAVE_JOB_GROUP    the group set with --group, or empty
  CONCLAVE_JOB_BATCH    the batch set with --batch, or empty
  CONCLAVE_JOB_AWAITED  the done, dead and cancelled jobs of each --after batch, counted in JSON
  CONCLAVE_JOB_HEADERS  the headers set with --header, as JSON
  CONCLAVE_JOB_ENQUEUED  when the job was enqueued, such as 2026-12-24T17:59:30.25Z
  CONCLAVE_JOB_SCHEDULED  the run time of a scheduled job, such as 2026-12-24T18:00:00Z
  TRACEPARENT, TRACESTATE the job's trace context, which `conclave queue put` passes on
Exit code 0 completes the job, and 100 marks it dead immediately. Otherwise the job is retried
with exponential backoff, from one second up to an hour, and is dead after 25 attempts. Use
`conclave queue create` to change this. For a job with --keep-result, stdout is the result.

With --then, the command's stdout, even if empty, becomes a job in the next queue. It is enqueued
atomically with the completion, so neither job is lost or duplicated. While the next queue is
full, the job waits for space. You need read and write permission for that queue. The new job has
no group and joins no batch, unless you add --inherit, which needs write permission for the batch.
The batch then finishes only after the new job.

Several queues need write permission for each. Priorities count only within a queue. With
--in-order, the later queues can starve.

--drain waits for jobs that a rate holds back. It leaves delayed jobs and paused groups, and reports
what each queue has left.

The command keeps its job for as long as the session is alive. Its entire process group is killed
if the session is lost or `conclave` itself is killed. If the job is cancelled or exceeds its
--attempt-timeout, the group receives SIGTERM, then SIGKILL after --grace. The next job of its
--group waits until it has exited, for at most --ttl or 30s. On SIGINT or SIGTERM, the worker takes
no more jobs and lets running ones finish. A second signal is forwarded to the commands, whose jobs
then run again, whatever their exit codes. With --rejoin, a lost session does not end the worker.

Examples:
  conclave queue work thumbnails -- sh -c 'convert \"$(cat)\" -resize 200 ...'
  conclave queue work fetch --jobs 8 --then parse -- xargs curl -sSf
  conclave queue work nightly --drain -- ./report.sh    exit when no job is ready
  conclave queue work mail reports exports --jobs 8 -- ./run.sh
  conclave queue work urgent bulk --in-order -- ./run.sh

Exit codes:
  0 stopped, or queue drained   1 a job failed (only with --drain)   75 session lost
  64 usage   69 cluster unreachable   126 and 127 the command cannot be run";

pub(super) const TAKE: &str = "\
The job is claimed exclusively until --timeout expires. Before then, pass its number and token to
`conclave queue ack`, `nack`, `extend` or `progress`. `conclave queue work` reports automatically.

Example:
  job=$(conclave queue take thumbnails --timeout 5m -o json)

Exit codes:
  124 no job available in time   64 usage   69 cluster unreachable   1 any other failure";

pub(super) const CLAIM: &str = "\
Exit codes:
  75 stale claim: job completed, deleted or reassigned
  64 usage   69 cluster unreachable   1 any other failure";

pub(super) const SNOOZE: &str = "\
With --group, an ordered job keeps its place, and an unordered one goes behind the jobs that already
wait. Only the job is snoozed, with a warning, if it has no group, or if there is no space for the
pause.

Example, after a tenant's server has answered 429 with Retry-After: 60:
  conclave queue snooze \"$number\" \"$token\" 60s --group

Exit codes:
  75 stale claim: job completed, deleted or reassigned
  64 usage   69 cluster unreachable   1 any other failure";

pub(super) const PAUSE: &str = "\
A paused queue or group starts no job, but accepts puts, and its running jobs go on. A group need
not have jobs. Only `conclave queue resume QUEUE --group GROUP` shortens its pause.

Examples:
  conclave queue pause hooks
  conclave queue pause hooks --group acme --for 1h

A command under `conclave queue work --snooze 1s` that is told to retry after a minute:
  conclave queue pause \"$CONCLAVE_QUEUE\" --group=\"$CONCLAVE_JOB_GROUP\" --for 60s && exit 75";

pub(super) const LIMIT: &str = "\
The limits apply at once, also to jobs that already wait, and running jobs go on. Omitted limits are
unchanged. They stay until they are set to 0 or the queue is deleted. --concurrency has no effect on
jobs that were enqueued while --halt-on-dead was set explicitly.

Examples:
  conclave queue create hooks --group-rate 5/s --group-concurrency 4    for each tenant
  conclave queue limit hooks bolt --rate 50/s --concurrency 16          a larger plan
  conclave queue limit hooks bolt --rate 0 --concurrency 0              like the others again";

pub(super) const GROUPS: &str = "\
Lists the groups that have jobs, a pause or limits of their own. WAITING counts the jobs that are
neither claimed nor dead. NEXT AGE is the time since the group's next job was enqueued. LIMITS are
the rate and the concurrency from `conclave queue limit`. The last column says why a group waits:
  paused         until the time has passed, or `conclave queue resume QUEUE --group GROUP`
  rate limit     its next job waits only for the group's rate
  halted         until the dead job is redriven or cancelled

The groups are read in steps, so a long list is not a snapshot.

Examples:
  conclave queue groups hooks                   whose backlog is it?
  conclave queue groups hooks acme
  conclave queue groups hooks --paused --all";

pub(super) const PROGRESS: &str = "\
The value is written at once, and does not extend the claim. `conclave queue show` prints it, and
the next attempt receives it. It stays until the job is done, cancelled or replaced. If the cluster
has no space for it, this only warns.

`conclave queue work` does not pass --endpoints or other flags on to its command, so set
CONCLAVE_ENDPOINTS and any credentials in the worker's environment.

Example, for a command under `conclave queue work` that resumes where it was:
  for page in $(seq $((${CONCLAVE_JOB_PROGRESS:-0} + 1)) 500); do
    ./export-page \"$page\" || exit
    conclave queue progress \"$CONCLAVE_JOB\" \"$CONCLAVE_JOB_TOKEN\" \"$page\" || exit
  done

Exit codes:
  75 stale claim: job completed, deleted or reassigned
  64 usage, or invalid JSON   69 cluster unreachable   1 any other failure";

pub(super) const BATCH: &str = "\
A batch may span queues. Once it has finished, it is remembered for an hour, unless space is short.
Jobs that join it meanwhile continue its counts, unless a job has awaited it: then they start a new
batch.

If jobs of the batch are cancelled or purged, the jobs that await it are dead at its end, and can be
redriven. A dead job of the batch holds them until it is redriven and done, or skipped with a cancel.
With --even-if-failed, they run in both cases.
Even those stay held while a job of the batch is stuck behind a dead one, which halts its group or
keeps an earlier stage unfinished. That dead job is shown: redrive or cancel it.

Example:
  seq 500 | conclave queue put pages --lines --batch book-7
  conclave queue put bind book-7 --after book-7
  conclave queue batch book-7";

pub(super) const REDRIVE: &str = "\
Examples:
  conclave queue redrive thumbnails          all dead jobs in the queue
  conclave queue redrive thumbnails 17 23    only these jobs";

pub(super) const FIND: &str = "\
All conditions must hold. Searches the jobs that the queue has at the start, oldest first, in steps
that do not hold up other clients. Try a search without --redrive or --cancel first.

--cancel finds all matches before it deletes any, and deletes each before the matches that hold it
back, so none of them starts. It spares those that are done. With -n it deletes the oldest matches,
and later ones may then start. The exit code is 1 if a match could not be changed.

--finished searches the jobs that --keep-result has kept, by --group, --unique and --body-contains.
They have only the first 100 bytes of their bodies.

Examples:
  conclave queue find orders --header customer=42
  conclave queue find exports --group acme --cancel
  conclave queue find exports --group acme --finished
  conclave queue find mail --error-contains 'timed out' --redrive";

pub(super) const SCHEDULE: &str = "\
Prints the next three run times. Replaces the queue's schedule with the same name, keeping its run
times if the rule is unchanged. A name that belongs to another queue is rejected: unschedule it first.
If the cluster misses one or more runs while it is down or the queue is full, one job is enqueued
afterwards.

Examples:
  conclave queue schedule nightly reports all --cron '0 3 * * *' --zone Europe/Berlin
  conclave queue schedule poll feeds --every 30s --unique poll    skipped while one is unfinished

The fields of LINE are minute, hour, day of month, month and day of week (0 or 7 is Sunday). With
six fields, the first is seconds. Shortcuts such as `@daily` also work. Quartz numbers the days of
the week differently, so a line in its form (seven fields, or six with `?` as the day of month) must
name them, as in FRI.";

pub(super) const CREATE: &str = "\
Omitted settings are unchanged, and 0 selects the default. A queue does not have to be created
before jobs are enqueued.

Examples:
  conclave queue create thumbnails --attempts 5 --backoff 10s --backoff-max 10m --jitter 20
  conclave queue create mail --concurrency 5 --rate 100/s --attempt-timeout 1m
  conclave queue create events --jobs-max 10000 --waiting-max 1d --dead-max 7d
  conclave queue create feeds --halt-on-dead=false              a group goes on after a dead job
  conclave queue create exports --fair --group-concurrency 4    tenants share the workers
  conclave queue create exports --unordered                     and a retry blocks no other job
  conclave queue create hooks --fair --group-rate 5/s           a rate for each tenant

Groups are set with `conclave queue put --group`. --halt-on-dead, --unordered and
--group-concurrency apply to jobs enqueued from now on. --halt-on-dead excludes --unordered,
--waiting-max, --dead-max and a --group-concurrency above 1. To turn a switch off, give it a value,
as in --fair=false.

Until --halt-on-dead is set, it is on unless the queue has one of those four, --fair or a
--group-rate. That default spares scheduled jobs, jobs of a batch, and groups with a concurrency of
their own. If a group only stands for an owner, use --unordered.

--group-rate also applies to jobs that already wait, but not to those without a group.
`conclave queue limit` gives one group limits of its own.";
