// The types of listeners, calls and services. tsc fails if a line that expects an error compiles.
/// <reference lib="esnext.disposable" />
import { call, type Connection, defineResponder, defineSubscriber, defineTask, listen } from "sqlite-msg";
import { type Message, RemoteError, Worker } from "sqlite-msg";
import { z } from "zod";

declare const db: Connection;
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
const isSame = <A, B>(same: Same<A, B>) => same;

const schema = z.object({ item: z.string(), due: z.string().transform((text) => new Date(text)) });
const price = defineResponder("price", { schema, timeoutMs: "1s" }, async (request, job) => {
  isSame<typeof request.data, { item: string; due: Date }>(true);
  return () => ({ at: request.timestamp, attempts: job.attempts });
});
const echo = defineResponder("echo", (request) => isSame<typeof request, Message>(true));
// @ts-expect-error Only a schema gives data.
defineResponder("a", { timeoutMs: 5 }, (request) => request.data);
// @ts-expect-error A responder has no options for sends.
defineResponder("a", { maxAttempts: 5 }, () => {});

const billing = defineSubscriber(["order.*"], { name: "billing", schema }, ({ data }) => data.due.getTime());
const audit = defineSubscriber("*", { name: "audit" }, (event) => isSame<typeof event, Message>(true));
// @ts-expect-error The name is missing.
defineSubscriber("order.*", { schema }, () => {});
// @ts-expect-error The schema has no such field.
defineSubscriber("order.*", { name: "a", schema }, ({ data }) => data.count);

new Worker(db, [price, echo, billing, audit, defineTask("mail", (to: string) => to)], { concurrency: 5 });

export async function use(signal: AbortSignal) {
  await using events = await listen(db, "order.*", { buffer: 10, signal });
  for await (const event of events) isSame<typeof event, Message>(true);
  const { value } = await events.next({ signal });
  isSame<typeof value, Message | undefined>(true);
  // @ts-expect-error A listener gets no earlier broadcasts.
  await listen(db, "a", { catchUp: true });
  // @ts-expect-error A call needs a timeout.
  await call(db, "price", 1);
  const answer = call(db, "price", { item: "tea" }, "2s", { signal, priority: 1 });
  return answer.then(({ map }) => map, (error) => error instanceof RemoteError && error.reason);
}
