import assert from "node:assert/strict";
import { connect, router, Task } from "conclave-client";
import { drain } from "conclave-client/testing";
import { z } from "zod";

const Mail = z.object({ to: z.string(), copies: z.number().default(2) });
const [client, queue] = [connect(), "schemas"];

const send = new Task("send", { queue, schema: Mail });
const number = await send.enqueue(client, { to: "ann" });
await drain(client.queue(queue), router(send.handle(({ to, copies }) => `${copies.toFixed()} to ${to}`)));
assert.equal(await send.result(client, number), "2 to ann");
// @ts-expect-error: A field without a default is required.
assert.throws(() => send.job({ copies: 1 }), /do not fit/);
// @ts-expect-error: A field with a default keeps its type.
assert.throws(() => send.job({ to: "ann", copies: "1" }), /do not fit/);
// @ts-expect-error: Only one of the two can check the arguments.
assert.throws(() => new Task("send", { queue, schema: Mail, parse: Mail.parse }), /exclude each other/);

const typed = new Task<z.output<typeof Mail>, string, z.input<typeof Mail>>("send", { queue, schema: Mail });
typed.job({ to: "ann" });

// With `parse`, a task has one type of arguments.
const parsed = new Task("send", { queue, parse: Mail.parse });
const jobOf = <A extends object, R>(task: Task<A, R>, args: A) => task.job(args);
jobOf(parsed satisfies Task<z.output<typeof Mail>>, { to: "ann", copies: 1 });
// @ts-expect-error: The type of `parse` does not tell which fields have a default.
parsed.job({ to: "ann" });

console.log("passed");
