// What must work in every runtime. It gets the package, since each runtime loads that in its own way.

const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { EventEmitter, once } = require("node:events");

const DAY = 86_400_000;
const keepResultMs = 600_000;
const rejection = (promise) =>
  promise.then(
    () => assert.fail("no error"),
    (error) => error,
  );

/** `advance` moves a fake clock. */
module.exports = async function scenario(conclave, advance = () => {}) {
  const client = conclave.connect({ ttlMs: 600_000, timeoutMs: 60_000, logger: { warn() {} } });
  try {
    for (const part of [locks, jobs, stop, leader]) await part(client, randomUUID(), conclave, advance);
  } finally {
    await client.close();
  }
};

async function locks(client, name, conclave, advance) {
  await client.lock(name, async (lock) => {
    const stamp = client.timestamp();
    advance(DAY);
    await stamp;
    lock.check();
    const timeout = await rejection(client.lock(name, { waitMs: 1 }));
    assert.ok(timeout instanceof conclave.WaitTimeout);
    assert.equal(timeout.name, "WaitTimeout");
    const deadline = await rejection(
      client.lock(name, { signal: AbortSignal.abort(new DOMException("", "TimeoutError")) }),
    );
    assert.equal(deadline.name, "Unavailable");
  });
}

async function jobs(client, name, conclave) {
  const queue = client.queue(name);
  const worker = queue.work((job) => {
    if (job.body.length > 0) return job.body;
    return Promise.reject(new conclave.Permanent("outer", { cause: new RangeError("inner") }));
  });
  const [echo, dead] = await Promise.all([queue.put(new Uint8Array([65]), { keepResultMs }), queue.put("")]);
  assert.equal(String(await queue.result(echo)), "A");
  assert.match((await rejection(queue.result(dead))).message, /\n {2}at .*\ncaused by: RangeError: inner\n/s);
  await worker.stop();
}

/** Ends only if the client's own timers run. */
async function stop(client, name) {
  const [queue, events] = [client.queue(name), new EventEmitter()];
  await queue.put("");
  const worker = queue.work((job) => events.emit("started") && once(job.signal, "abort"));
  await once(events, "started");
  await worker.stop({ timeoutMs: 10 });
}

/** The `AbortError` comes from Node.js, and so from outside a sandbox. */
async function leader(client, name) {
  const stopping = new AbortController();
  const serve = ({ signal }) => {
    stopping.abort();
    return once(new EventEmitter(), "never", { signal });
  };
  await client.election(name).lead(serve, { signal: stopping.signal });
}
