/** A connection of better-sqlite3, node:sqlite or bun:sqlite. Any other object is refused with a TypeError. */
export interface Connection {
  exec(sql: string): unknown;
  loadExtension(path: string): unknown;
  prepare(sql: string): any;
}

/** A value as SQLite stores it. An integer is a bigint only where a number would lose digits. */
export type Value = string | number | bigint | Uint8Array | null;

/**
 * A value to send. Plain objects, arrays and booleans are sent as JSON. What would not arrive equal is refused, such
 * as a Date, an instance of a class, or a Buffer inside an object.
 */
export type Payload = Value | object | boolean;

/** Milliseconds, or text such as "500ms", "30s" or "1h30m". */
export type Duration = number | string;

/** The options of a send, in camelCase or as SQL spells them. The extension checks them. */
export interface SendOptions {
  priority?: number;
  /** A Date delays the message until that moment. */
  delayMs?: Duration | Date;
  deliverAt?: Date | number | string;
  ttlMs?: Duration;
  key?: string | number | bigint;
  onDuplicate?: "ignore" | "replace" | "keep";
  /** The jobs of a group run one at a time and in order. An event passes its group to its subscribers' jobs. */
  group?: string | number | bigint;
  recipient?: string;
  exclusive?: boolean;
  maxAttempts?: number;
  /** The set that this job is a member of. */
  partOf?: string | number | bigint;
  /** The job is blocked until no member of this set is unfinished. */
  waitFor?: string | number | bigint;
  /** With "run", a waiting job also runs if a member is dead. */
  onFailure?: string;
  [option: string]: unknown;
}

/** A received message. */
export interface Message {
  id: string;
  topic: string;
  value: Value;
  sender: string;
  /** The send's `msg`. Java programs put their text here. */
  msg: string | null;
  /** The send's `map`, such as tracing headers. It is empty without one. */
  map: Record<string, unknown>;
  /** The send's `additional`. It is empty without one. */
  additional: unknown[];
  /** The `class_name` and the fields of a Java subclass, and BSON types. It is empty for a plain message. */
  extra: Record<string, unknown>;
  /** When the message was sent, in milliseconds since 1970. */
  timestamp: number;
  /** Parses a value that was sent as an object, an array or JSON text. An integer beyond 2^53 becomes a bigint. */
  json(): any;
}

/** A value after JSON.stringify and JSON.parse, except that the types in `Kept` stay as they are. */
type Parsed<T, Kept = never> = T extends string | number | bigint | boolean | Kept
  ? T
  : T extends { toJSON(): infer Json }
    ? Json
    : T extends readonly unknown[]
      ? ParsedArray<T, Kept>
      : T extends object
        ? { [K in keyof T]: Parsed<T[K], Kept> }
        : T;

/** TypeScript maps an array eagerly, which never ends for a recursive type. So only a tuple is mapped. */
type ParsedArray<T extends readonly unknown[], Kept> = readonly T[number][] extends T
  ? readonly Parsed<T[number], Kept>[]
  : T[number][] extends T
    ? Parsed<T[number], Kept>[]
    : { [K in keyof T]: Parsed<T[K], Kept> };

/** What job.step() gives for a function that returns `T`, both on the first run and on a replay. */
export type StepResult<T> = 0 extends 1 & T
  ? any
  : T extends (job: Job) => infer Result
    ? StepResult<Result>
    : T extends void
      ? null
      : Parsed<T, Date | Uint8Array>;

/** A claimed message. The fields are columns of msg_claim. */
export interface Job extends Message {
  token: string;
  attempts: number;
  key: string | null;
  group: string | null;
  /**
   * Is aborted at the timeout, and when the job is cancelled or its lease is lost. The code of its
   * reason is "MSG_TIMEOUT" or "MSG_LOST". Once a handler has accessed it, an abort keeps the job from being done.
   */
  readonly signal: AbortSignal;
  /** Is true once the worker is stopping. It still waits for this job, and acknowledges it as usual. */
  readonly stopping: boolean;
  /**
   * Returns the stored result of the step `name`, or else calls `action` and commits its result.
   * Like a handler, a synchronous `action` runs in that transaction, and an async one may return a
   * commit callback. The result is a promise unless both the handler and `action` are synchronous.
   * An error that does not come from `action` ends the attempt, even if the handler catches it.
   * If the handler catches an error of `action` and begins another step, later runs get a StepFailed instead.
   */
  step<T, A extends unknown[]>(
    name: string,
    action: (...args: A) => PromiseLike<T>,
    ...args: A
  ): Promise<StepResult<T>>;
  step<T, A extends unknown[]>(
    name: string,
    action: (...args: A) => T,
    ...args: A
  ): StepResult<T> | Promise<StepResult<T>>;
  /**
   * Stores a deadline as the step `name`. Until then the job is postponed: an async handler gets a promise that
   * never settles and must await it, and in a synchronous one the call throws. The handler then runs again from its
   * beginning, and this call returns. A number above ten years is refused.
   */
  sleep(name: string, until: Duration | Date): void | Promise<void>;
  /**
   * Returns the value of the job's signal `name`, or null after the timeout. Until then it postpones the job as
   * sleep() does. Every later run gets the same outcome. In an async handler the result is a promise.
   */
  wait<T = unknown>(name: string, timeoutMs?: Duration | Date): T | null | Promise<T | null>;
  /** Sets the `progress` of the job's status: up to 4,096 bytes as JSON, or null for none. It never waits. */
  progress(value: Payload): void;
  /**
   * Returns the statement that makes the job done with this result, for the ORM's transaction that writes the
   * job's rows. From this call on, a handler that returns without that commit makes a dead letter. If the statement
   * fails, the job is no longer this worker's, so let that error roll the transaction back.
   */
  completeStatement(result?: Payload): Statement;
}

/**
 * A synchronous handler runs in the transaction that acknowledges the job. An async handler runs
 * outside of it, and may return a commit callback: a synchronous function that runs in it.
 * A callback that is async or returns a promise fails the job.
 * The last return value is the job's result. It may hold dates, buffers and bigints. If it cannot be stored,
 * the job is still done, `onError` receives a ResultLost, and result() rejects with one.
 */
export type Handler = (job: Job) => unknown;

export interface WorkerOptions {
  /** The lease, which is renewed while the handler runs. The default is the node's setting. */
  leaseMs?: Duration;
  /** Return after this long without a job. By default the worker runs until it is stopped. */
  idleMs?: Duration;
  /** Abort `job.signal` after this long. A handler that has not accessed it can still finish its job. */
  timeoutMs?: Duration;
  /** How many async handlers run at once, up to 1,000. The default is 1. */
  concurrency?: number;
  /**
   * The most jobs that a claim takes for each free slot, up to 1,000. The default is 100. Below this limit the
   * worker chooses the number, and takes more than it can start only while it has a backlog of quick jobs.
   */
  batch?: number;
  /** Stop on SIGINT, SIGTERM and Ctrl-Break. The default is true. */
  handleSignals?: boolean;
  /** Receives the errors that the worker survives. By default their stacks and causes are printed to stderr. */
  onError?: (error: unknown, job?: Job) => void;
}

/** Returns the path of the extension, for any driver's loadExtension. */
export function getLoadablePath(): string;

/**
 * Loads the extension into `db`. A target and settings are passed to msg_open. A connection of
 * node:sqlite or bun:sqlite that has no busy timeout gets one of 5 seconds.
 */
export function load(db: Connection, target?: string | null, settings?: Record<string, unknown>): void;

/** Adds a job for one worker and returns its id. It is part of the open transaction. */
export function enqueue(db: Connection, topic: string, value: Payload, options?: SendOptions): string;

/** A statement that an ORM runs in its own transaction. One that adds a job gives one row with its `id`. */
export interface Statement {
  /** The text, with a question mark for each parameter. */
  sql: string;
  /** The text between the parameters, for a template tag: `tag(strings, ...parameters)`. */
  strings: TemplateStringsArray;
  parameters: Value[];
}

/** Returns what enqueue() would run, so that an ORM can run it in its own transaction. */
export function enqueueStatement(topic: string, value: Payload, options?: SendOptions): Statement;

/** Adds one job for each value, all or none. */
export function enqueueMany(
  db: Connection,
  topic: string,
  values: Iterable<Payload>,
  options?: SendOptions,
): void;

/** Broadcasts a message and returns its id. It is part of the open transaction. */
export function send(db: Connection, topic: string, value: Payload, options?: SendOptions): string;

/** Answers a message and returns the answer's id. It is part of the open transaction. */
export function reply(db: Connection, id: string, value: Payload, options?: SendOptions): string;

export interface ListenOptions {
  /** Beyond this many unread messages, the listener drops its oldest. The default is 10,000. */
  buffer?: number | undefined;
  /** Closes the listener, which ends its loop. */
  signal?: AbortSignal | undefined;
}

/** This is AsyncDisposable if the project's libraries declare that. */
type Disposal = SymbolConstructor extends { readonly asyncDispose: infer Key extends symbol }
  ? { [K in Key]: () => Promise<void> }
  : {};

/** Leaving a `for await` loop closes the listener. Only a pending read keeps the process alive. */
export interface Listener extends AsyncIterable<Message>, Disposal {
  /** Waits for a message. If the signal aborts, it rejects with its reason, and the next read gets that message. */
  next(options?: { signal?: AbortSignal | undefined }): Promise<IteratorResult<Message, undefined>>;
  /** Ends the loop, and drops the unread messages. */
  close(): void;
  /** How many messages were dropped because the buffer was full. */
  readonly missed: number;
}

/**
 * Resolves to a listener that gets every broadcast to a topic or pattern from then on. All listeners of a queue
 * share one thread. It waits out a locked file or an outage.
 */
export function listen(db: Connection, pattern: string, options?: ListenOptions): Promise<Listener>;

/**
 * Calls the responder of a topic, outside of the open transaction, and resolves to its answer. It rejects with
 * RemoteError, with the signal's reason, or with an error whose name is "TimeoutError" and whose code is "MSG_TIMEOUT".
 */
export function call(
  db: Connection,
  topic: string,
  value: Payload,
  timeoutMs: Duration,
  options?: SendOptions & { signal?: AbortSignal | undefined },
): Promise<Message>;

/** The handler of a call has failed. */
export class RemoteError extends Error {
  constructor(topic: string, reason: string);
  code: "MSG_REMOTE";
  topic: string;
  /** The handler's error, as text. */
  reason: string;
}

/** The fields of msg_status. */
export interface Status {
  id: string;
  topic: string;
  state: "pending" | "ready" | "delayed" | "blocked" | "claimed" | "done" | "dead" | "cancelled";
  attempts: number;
  /** JSON is parsed, and a blob is a Buffer. A result that could not be stored is `{ $error: reason }`. */
  result: any;
  result_type: "null" | "integer" | "real" | "text" | "json" | "blob";
  /** The result was too large, and has been cut. */
  truncated: boolean;
  error: string | null;
  /** The stack of the error and of its causes. */
  detail: string | null;
  node: string | null;
  sent_at: number | null;
  started_at: number | null;
  finished_at: number | null;
  /** What the running handler has reported with job.progress(). Without a report, the key is absent. */
  progress?: any;
  /** What job.wait() or job.sleep() has postponed the job for. Otherwise the key is absent. */
  wait?: { signal?: string; sleep?: string; until: number };
}

/** Returns null for an unknown id. A finished job is known while a policy's keep_ms keeps it. */
export function status(db: Connection, id: string): Status | null;

/**
 * Waits for a job and resolves to its result. It rejects with JobFailed for a dead job, with
 * ResultLost or ResultTruncated for a result that is missing or cut, and with the code "MSG_TIMEOUT" after `timeoutMs`.
 * Without a timeout it does not wait for an unknown id.
 */
export function result(db: Connection, id: string, timeoutMs?: Duration): Promise<any>;

/** Cancels an unfinished job and returns whether this call did so. It spares dead letters. */
export function cancel(db: Connection, id: string): boolean;

/**
 * Sends a value, by default true, to a job's wait(). Of several signals with one name, the first counts.
 * It returns false if the job is done, cancelled or unknown, or if it has another value under that name.
 */
export function signal(db: Connection, id: string, name: string, value?: NonNullable<Payload>): boolean;

/** Returns what signal() would run, for an ORM's transaction. Its row has the column `accepted`. */
export function signalStatement(id: string, name: string, value?: NonNullable<Payload>): Statement;

/** The job that result() waited for has ended without a result. */
export class JobFailed extends Error {
  constructor(id: string, status: Status);
  id: string;
  status: Status;
}

export class JobCancelled extends JobFailed {}

/** The job is done, but what its handler returned could not be stored. */
export class ResultLost extends Error {
  constructor(id: string, reason: string, options?: { cause?: unknown });
  code: "MSG_RESULT_LOST";
  id: string;
  reason: string;
}

/** The job is done, but its result was too large for history. `status.result` is what is left of it. */
export class ResultTruncated extends Error {
  constructor(id: string, status: Status);
  id: string;
  status: Status;
}

/** The options of msg_work and msg_serve. Both block the thread, so `idleMs` is 0 unless given. */
export type SqlWorkerOptions = {
  max?: number;
  batch?: number;
  idleMs?: Duration;
  leaseMs?: Duration;
};

/** Runs `sql` for each job, and returns the number of jobs done. */
export function work(db: Connection, topic: string, sql: string, options?: SqlWorkerOptions): number;

/** Answers each request with the result of `sql`, and returns the number of answers. */
export function serve(db: Connection, topic: string, sql: string, options?: SqlWorkerOptions): number;

/** A handler throws this to undo its writes and end its job at once as a dead letter. */
export class Reject extends Error {
  constructor(message?: string, options?: { cause?: unknown });
}

/** A handler throws this to undo its writes and postpone its job without losing an attempt. */
export class Snooze extends Error {
  constructor(delayMs: Duration | Date);
  delayMs: Duration | Date;
}

/**
 * A step has failed in an earlier run, which caught the error and went on. `name`, `message` and `code` are those of
 * that error. If this escapes the handler, the job is a dead letter.
 */
export class StepFailed extends Error {
  constructor(step: string, failure: { name: string; message: string; code?: string | number });
  step: string;
  code?: string | number;
}

/** Creates or replaces a recurring job. It is part of the open transaction. */
export function schedule(
  db: Connection,
  name: string,
  when: string,
  topic: string,
  value: Payload,
  options?: SendOptions,
): void;

/** Does the same for a task. Each job gets the payload and the options that the task's enqueue() would give it. */
export function schedule<Input>(
  db: Connection,
  name: string,
  when: string,
  task: Task<Input, unknown>,
  data: NoInfer<Input>,
  options?: JobOptions,
): void;

/** Removes a schedule and returns whether it existed. It is part of the open transaction. */
export function unschedule(db: Connection, name: string): boolean;

/** Takes or renews a lock. Resolves to its fencing number, or null if another connection holds it. */
export function lock(
  db: Connection,
  name: string,
  leaseMs: Duration,
  waitMs?: Duration,
): Promise<number | null>;

/** Frees a lock and returns whether this connection still held it. */
export function unlock(db: Connection, name: string): boolean;

/** What a task uses of a Standard Schema, such as those of zod, Valibot and ArkType. */
export interface Schema<Input, Output> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: ReadonlyArray<PropertyKey | { readonly key: PropertyKey }> | undefined;
}

/** The options of a task's job. Unlike SendOptions, this type refuses a misspelt name. */
export type JobOptions = {
  [K in keyof SendOptions as string extends K ? never : Exclude<K, "exclusive">]?: SendOptions[K] | undefined;
} & Partial<{ id: string; msg: string; node: string } & Pick<Message, "map" | "additional" | "extra">>;

/** A starting worker stores these as a policy, so that they apply to the jobs of every sender. */
export interface RetryOptions {
  maxAttempts?: number | undefined;
  backoffMs?: Duration | undefined;
  backoffMaxMs?: Duration | undefined;
}

/** The defaults of a task's jobs, and the timeout that replaces the worker's for them. */
export type TaskOptions = Omit<JobOptions, "id"> & RetryOptions & { timeoutMs?: Duration | undefined };

/** A kind of job. Its name is the topic, and its payload is stored as JSON. */
export interface Task<Input, Result, Data = any> {
  readonly name: string;
  /** The function that was given to defineTask(), for your tests. */
  handler(data: Data, job: Job): unknown;
  /** Adds a job and returns its id. It is part of the open transaction. A wrong payload throws a TypeError. */
  enqueue(db: Connection, data: Input, options?: JobOptions): string;
  /** Returns what enqueue() would run, so that an ORM can run it in its own transaction. */
  statement(data: Input, options?: JobOptions): Statement;
  /** Does what the function result() does. A worker keeps the results of its tasks for seven days by default. */
  result(db: Connection, id: string, timeoutMs?: Duration): Promise<Result>;
}

/**
 * Defines a task. The payload's JSON is checked against `schema` when a job is added, and again in the worker,
 * which gives the handler the schema's output. Only the worker waits for an async schema.
 */
export function defineTask<Data = void, Result = unknown, Input = Stored<Data>>(
  name: string,
  ...definition:
    | [handler: (data: Data, job: Job) => Result]
    | [options: TaskOptions & { schema?: Schema<Input, Data> | undefined }, handler: (data: Data, job: Job) => Result]
): Task<Input, StepResult<Awaited<Result>>, Data>;

/** Without a schema the handler gets the parsed JSON, so a type such as Date cannot be part of the payload. */
type Stored<Data> = [Data] extends [Parsed<Data>] ? Data : Data & Parsed<Data>;

/** A responder or a subscriber, which a worker runs as it does a task. */
export interface Service<Received = Message> {
  /** The topic of its jobs. */
  readonly name: string;
  /** The function that it was defined with, for your tests. */
  handler(message: Received, job: Job): unknown;
}

/** With a schema, a message has that schema's output for its JSON value as `data`. */
export type MessageWith<Data> = [Data] extends [never] ? Message : Message & { data: Data };

export interface ServiceOptions<Data> {
  /** A value that does not match is rejected before the handler runs. */
  schema?: Schema<unknown, Data> | undefined;
  /** This replaces the worker's timeout. */
  timeoutMs?: Duration | undefined;
}

/**
 * Defines the handler of the calls to a topic. What it returns, or what its commit callback returns, is the answer,
 * which commits with its writes. If it throws, the caller gets a RemoteError.
 */
export function defineResponder<Data = never>(
  topic: string,
  ...definition:
    | [handler: (request: MessageWith<Data>, job: Job) => unknown]
    | [options: ServiceOptions<Data>, handler: (request: MessageWith<Data>, job: Job) => unknown]
): Service<MessageWith<Data>>;

/**
 * Defines a durable subscription, which a worker declares when it starts. Each event becomes a job on the topic
 * `name`. The handler's message has the event's own id and topic.
 */
export function defineSubscriber<Data = never>(
  pattern: string | readonly string[],
  options: ServiceOptions<Data> & RetryOptions & {
    name: string;
    /** A starting worker deletes these, and acknowledges the jobs that match only them without calling the handler. */
    formerPatterns?: string | readonly string[] | undefined;
  },
  handler: (event: MessageWith<Data>, job: Job) => unknown,
): Service<MessageWith<Data>>;

/** Runs a handler for each job of a topic or pattern, or runs the jobs of some tasks, responders and subscribers. */
export class Worker {
  constructor(db: Connection, tasks: readonly (Task<never, unknown> | Service<any>)[], options?: WorkerOptions);
  constructor(db: Connection, topic: string, handler: Handler, options?: WorkerOptions);
  /**
   * Works until stopped or idle, and resolves to the number of acknowledged jobs. It rejects if its
   * file is full, damaged, read-only or unreadable, which costs no attempt. A stopped worker can run again.
   */
  run(): Promise<number>;
  /** Lets the worker finish its running jobs and return. */
  stop(): void;
}
