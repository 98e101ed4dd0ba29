/** The part of a better-sqlite3 connection that this package uses. */
export interface Database {
  readonly inTransaction: boolean;
  loadExtension(path: string): unknown;
  prepare(sql: string): any;
  transaction(body: () => any): { (): any; immediate(): any };
}

/** A value as SQLite stores it. An integer is a bigint only where a number would lose digits. */
export type Value = string | number | bigint | Uint8Array | null;

/** A value to send. Objects, arrays and booleans are sent as JSON. */
export type Payload = Value | object | boolean;

/** The options of a send, in camelCase or as SQL spells them. The extension checks them. */
export interface SendOptions {
  priority?: number;
  delayMs?: number | string;
  deliverAt?: Date | number | string;
  ttlMs?: number | string;
  key?: string | number | bigint;
  onDuplicate?: "ignore" | "replace";
  group?: string | number | bigint;
  recipient?: string;
  exclusive?: boolean;
  maxAttempts?: number;
  [option: string]: unknown;
}

/** A claimed message. The fields are columns of msg_claim. */
export interface Job {
  id: string;
  token: string;
  topic: string;
  value: Value;
  sender: string;
  attempts: number;
  key: string | null;
  group: string | null;
  /** Parses a value that was sent as an object, an array or JSON text. */
  json(): any;
}

/**
 * A synchronous handler runs in the transaction that acknowledges the job. An async handler runs
 * outside of it, and may return a synchronous function that runs in it.
 */
export type Handler = (job: Job) => unknown;

export interface WorkerOptions {
  /** The lease, which is renewed while the handler runs. The default is the node's setting. */
  leaseMs?: number;
  /** Return after this long without a job. By default the worker runs until it is stopped. */
  idleMs?: number;
  /** Stop on SIGINT and SIGTERM. The default is true. */
  handleSignals?: boolean;
  /** Receives the errors that the worker survives. By default they are printed to stderr. */
  onError?: (error: unknown, job?: Job) => void;
}

/** Returns the path of the extension, for any driver's loadExtension. */
export function getLoadablePath(): string;

/** Loads the extension into `db`. A target and settings are passed to msg_open. */
export function load(db: Database, target?: string | null, settings?: Record<string, unknown>): void;

/** Adds a job for one worker and returns its id. It is part of the open transaction. */
export function enqueue(db: Database, topic: string, value: Payload, options?: SendOptions): string;

/** Adds one job for each value, all or none. */
export function enqueueMany(
  db: Database,
  topic: string,
  values: Iterable<Payload>,
  options?: SendOptions,
): void;

/** Broadcasts a message and returns its id. It is part of the open transaction. */
export function send(db: Database, topic: string, value: Payload, options?: SendOptions): string;

/** Answers a message and returns the answer's id. It is part of the open transaction. */
export function reply(db: Database, id: string, value: Payload, options?: SendOptions): string;

/** Sends a request and resolves to the first answer, or rejects with the code "MSG_TIMEOUT". */
export function request(
  db: Database,
  topic: string,
  value: Payload,
  timeoutMs: number,
  options?: SendOptions,
): Promise<Value>;

/** Collects the answers to an earlier send. Waits for `count` of them, or else for the first. */
export function answers(db: Database, id: string, timeoutMs?: number, count?: number): Promise<Value[]>;

/** The options of msg_work and msg_serve. Both block the thread, so `idleMs` is 0 unless given. */
export type SqlWorkerOptions = {
  max?: number;
  batch?: number;
  idleMs?: number | string;
  leaseMs?: number | string;
};

/** Runs `sql` for each job, and returns the number of jobs done. */
export function work(db: Database, topic: string, sql: string, options?: SqlWorkerOptions): number;

/** Answers each request with the result of `sql`, and returns the number of answers. */
export function serve(db: Database, topic: string, sql: string, options?: SqlWorkerOptions): number;

/** A handler throws this to undo its writes and postpone its job without losing an attempt. */
export class Snooze extends Error {
  constructor(delayMs: number | string);
  delayMs: number | string;
}

/** Creates or replaces a recurring job. It is part of the open transaction. */
export function schedule(
  db: Database,
  name: string,
  when: string,
  topic: string,
  value: Payload,
  options?: SendOptions,
): void;

/** Removes a schedule and returns whether it existed. It is part of the open transaction. */
export function unschedule(db: Database, name: string): boolean;

/** Takes or renews a lock. Resolves to its fencing number, or null if another node holds it. */
export function lock(
  db: Database,
  name: string,
  leaseMs: number,
  waitMs?: number,
): Promise<number | null>;

/** Frees a lock and returns whether this node still held it. */
export function unlock(db: Database, name: string): boolean;

/** Runs a handler for each job of a topic or pattern, one job at a time. */
export class Worker {
  constructor(db: Database, topic: string, handler: Handler, options?: WorkerOptions);
  /** Works until stopped or idle, and resolves to the number of acknowledged jobs. */
  run(): Promise<number>;
  /** Lets the worker finish its current job and return. */
  stop(): void;
}
