//! The long help texts of `conclave queue`.

pub(super) const LIST: &str = "\
What is wrong with a queue stands in the last column:
  paused         `conclave queue resume` gives its jobs again
  full           it takes no more jobs
  no workers     jobs are ready, nobody takes them
  concurrency limit, rate limit
                 jobs are ready, and wait because of `conclave queue create`
  groups wait    workers wait, since all jobs wait for others of their groups
  jobs fail      some wait for their next attempt; `conclave queue peek` shows them
  dead jobs      some have failed too often: see `conclave queue dead`

READY includes jobs that wait for others of their groups. OLDEST is how long ago the oldest
job was put that may be taken.";

pub(super) const PUT: &str = "\
Without a BODY, or with `-`, the body is read from stdin, to its end, byte for byte. A queue
is there as soon as it has a job.

Examples:
  conclave queue put thumbnails cat.jpg
  conclave queue put thumbnails cat.jpg --priority 5 --header size=200x200
  conclave queue put reports all --unique monthly --delay 10m   not if that key has a job
  conclave queue put reports all --attempt-timeout 10m --wait   prints the result
  find . -name '*.jpg' | conclave queue put thumbnails --lines

Exit codes:
  73 the queue is full, or the lock of --guard is lost: nothing was put
  64 usage   69 no cluster reached   1 any other failure
  75 the session was lost, or 128+n, signal n came: stderr says if jobs may have been put
With --wait, the result is kept for an hour unless --keep-result is given, and the exit codes of
`conclave queue wait` apply, too.";

pub(super) const WAIT: &str = "\
A job has a result, and can be looked up after it has finished, only with --keep-result, its own
or its queue's. `conclave queue work` stores what the command prints. The wait outlasts retries
of the job and outages of the cluster.

Exit codes:
  0 the job is done   2 it is done, but its result was dropped
  1 it is dead, was cancelled, or is not known   124 it is not finished in time
  64 usage   69 no cluster reached";

pub(super) const WORK: &str = "\
The command gets the body of the job on stdin, and finds in its environment:
  CONCLAVE_QUEUE        the queue
  CONCLAVE_JOB          the number of the job
  CONCLAVE_JOB_TOKEN    its fencing token: higher for each later attempt
  CONCLAVE_JOB_ATTEMPT  1 for the first attempt, 2 for the second
  CONCLAVE_JOB_HEADERS  what was put with --header, as JSON
  CONCLAVE_JOB_SCHEDULED  the date for which a schedule put it, like 2026-12-24T18:00:00Z
If it ends with 0, the job is done. If not, the job runs again later: after a second, two,
four, up to an hour; after 25 attempts it is dead. `conclave queue create` changes that. If it
ends with 100, it is dead at once. For a job with --keep-result, its stdout is the result.

With --then, what the command prints becomes a job of the next queue, also if that is nothing.
It is put in the same step: neither job is lost, and neither comes twice. While the next queue
is full, the job waits for room.

The command has a job as long as its session lives, however long it takes. It is killed, with
all processes of its group, if the session is lost or `conclave` itself is killed. If the job is
cancelled or exceeds its --attempt-timeout, the group gets SIGTERM, and SIGKILL after --grace.
At SIGINT or SIGTERM no more jobs are taken, and those under way end; a second signal goes to
the commands.

Examples:
  conclave queue work thumbnails -- sh -c 'convert \"$(cat)\" -resize 200 ...'
  conclave queue work fetch --jobs 8 --then parse -- xargs curl -sSf
  conclave queue work nightly --drain -- ./report.sh    leave when no job is ready

Exit codes:
  0 it was stopped, or has drained the queue   1 the same, but with --drain a job has failed
  75 the session was lost
  64 usage   69 no cluster reached   126 and 127 the command cannot be run";

pub(super) const TAKE: &str = "\
Nobody else gets the job until --timeout is over. Say before what became of it, with its
number and token: `conclave queue ack`, `nack` or `extend`. `conclave queue work` does all
that for you.

Example:
  job=$(conclave queue take thumbnails --timeout 5m -o json)

Exit codes:
  124 there was no job in time   64 usage   69 no cluster reached   1 any other failure";

pub(super) const CLAIM: &str = "\
Exit codes:
  75 the claim had ended: the job is done, gone, or with another worker
  64 usage   69 no cluster reached   1 any other failure";

pub(super) const REDRIVE: &str = "\
Examples:
  conclave queue redrive thumbnails          all dead jobs of the queue
  conclave queue redrive thumbnails 17 23    these";

pub(super) const SCHEDULE: &str = "\
Prints the next three dates. A schedule of the same name is replaced, and keeps its dates if the
rule is the same. If the cluster is off at a date, the job is put as soon as it is back; of several
dates that were missed, once. While the queue is full, dates put no job.

Examples:
  conclave queue schedule nightly reports all --cron '0 3 * * *' --zone Europe/Berlin
  conclave queue schedule poll feeds --every 30s --unique poll not while one is not done

The fields of LINE: minute, hour, day of the month, month, day of the week (0 or 7 is Sunday);
with six, the first one is seconds. `@daily` and the like work, too.";

pub(super) const CREATE: &str = "\
What is not given stays as it is; 0 means the default. Jobs can be put into a queue that nobody
has made.

Examples:
  conclave queue create thumbnails --attempts 5 --backoff 10s --backoff-max 10m --jitter 20
  conclave queue create mail --concurrency 5 --rate 100/s --attempt-timeout 1m
  conclave queue create events --jobs-max 10000 --waiting-max 1d --dead-max 7d";
