// The types of tasks. tsc fails if a line that expects an error compiles.
import { type Connection, defineTask, type Job, schedule, Worker } from "sqlite-msg";
import * as v from "valibot";
import { z } from "zod";

declare const db: Connection;
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
const isSame = <A, B>(same: Same<A, B>) => same;

const schema = z.object({ orderId: z.number(), due: z.string().transform((text) => new Date(text)) });
const ship = defineTask("ship", { schema, maxAttempts: 5, timeoutMs: "1m" }, async (data) => {
  isSame<typeof data, { orderId: number; due: Date }>(true);
  return () => ({ at: data.due });
});
const id = ship.enqueue(db, { orderId: 7, due: "2030-01-31" }, { delayMs: "1s", key: 7, map: { a: 1 } });
isSame<Awaited<ReturnType<typeof ship.result>>, { at: Date }>(true);
// @ts-expect-error The payload is the schema's input.
ship.enqueue(db, { orderId: 7, due: new Date() });
schedule(db, "daily", "@daily", ship, { orderId: 7, due: "2030-01-31" }, { priority: 1 });
// @ts-expect-error A schedule's payload is the schema's input too.
schedule(db, "daily", "@daily", ship, "text");
// @ts-expect-error A field is missing.
ship.statement({ orderId: 7 });
// @ts-expect-error These options belong to another queue.
ship.enqueue(db, { orderId: 7, due: "" }, { delay: 5, attempts: 3 });
// @ts-expect-error The option is misspelt.
defineTask("a", { maxAtempts: 5 }, () => {});
// @ts-expect-error The option is misspelt beside a schema.
defineTask("a", { schema, timeout: 5 }, () => {});
// @ts-expect-error The handler does not take the schema's output.
defineTask("a", { schema }, (data: { orderId: string }) => data);

const count = defineTask("count", { schema: v.pipe(v.string(), v.transform(Number)) }, (data) => data + 1);
isSame<Parameters<typeof count.statement>[0], string>(true);
isSame<Awaited<ReturnType<typeof count.result>>, number>(true);

interface Mail {
  to: string;
  copies?: string[];
}
const mail = defineTask("mail", async ({ to }: Mail, job) => void job.completeStatement({ to }));
mail.enqueue(db, { to: "shop@example.org" });
isSame<Awaited<ReturnType<typeof mail.result>>, null>(true);
// @ts-expect-error The payload has the type of the handler's parameter.
mail.enqueue(db, { to: 7 });

const loose = defineTask("loose", async (data: { fields: Record<string, unknown>; rest: any }) => data.fields);
loose.enqueue(db, { fields: { a: 1 }, rest: 2 });

type Tree<Leaf> = Leaf | Tree<Leaf>[] | { [key: string]: Tree<Leaf> };
declare const tree: Tree<Date>;
const recursive = defineTask("recursive", async (_: Tree<number>) => tree);
export const parsed: Promise<Tree<Date>> = recursive.result(db, recursive.enqueue(db, [1, { a: [2] }]));
defineTask("json", { schema: z.json() }, async (data) => data).result(db, id);
const pair = defineTask("pair", (): [Date, readonly Date[]] => [new Date(), []]);
isSame<Awaited<ReturnType<typeof pair.result>>, [Date, readonly Date[]]>(true);

const link = defineTask("link", () => ({ id: BigInt(7), pdf: new Uint8Array(), url: { toJSON: () => String(1) } }));
isSame<Awaited<ReturnType<typeof link.result>>["id" | "url"], bigint | string>(true);

const sweep = defineTask("sweep", { priority: 1, backoffMs: "1m", backoffMaxMs: "1h" }, async () => {});
sweep.enqueue(db);

const remind = defineTask("remind", async (data: { at: Date }) => data.at.getTime());
// @ts-expect-error A payload without a schema is plain JSON.
remind.enqueue(db, { at: new Date() });

new Worker(db, [ship, count, mail, sweep], { concurrency: 20 });
// @ts-expect-error A function is no task.
new Worker(db, [() => id]);

declare const row: { id: string & { brand: "Order" }; cents: number & { brand: "Cents" } };
export async function handler(job: Job): Promise<typeof row> {
  return job.step("load", async () => row);
}
