// What the package needs from a SQLite driver. Each driver has one file in this folder, which index.js lists.
import type { Connection } from "../index.js";

export interface Driver {
  /** The name under which applications import the driver. */
  name: string;
  /** Tells by its methods whether an object is one of this driver's connections. It loads no module. */
  accepts(db: any): boolean;
  /** Prepares a connection for the package. It is called once, at the connection's first use. */
  adapt(db: any): Adapter;
  /** Opens a connection that may load extensions. `module` comes from the adapter of another connection. */
  open(module: string, filename: string): Connection & { close(): void };
}

/** One connection. A method that fails throws the driver's own error. */
export interface Adapter {
  /** Returns the module that made the connection. Another installation would be a second copy of SQLite. */
  module(): string;
  loadExtension(path: string): void;
  /**
   * Returns a function that runs the statement to its end, whatever options the connection has. A row is an object,
   * in which an integer is a bigint and a blob is a Buffer. A parameter that SQLite cannot hold is an error,
   * and `undefined` is NULL. The statement does not keep a closed connection alive.
   */
  prepare(sql: string): (parameters: unknown[]) => any[];
  isOpen(): boolean;
  /** Returns undefined if the driver cannot tell. The extension is then asked. */
  inTransaction(): boolean | undefined;
  /** Tells whether the application is in the middle of a statement, if the driver knows more than SQLite. */
  hasOpenIterator?(): boolean;
  /** Runs `action` so that it may write while an iterator is open. */
  despiteIterators<T>(action: () => T): T;
  /** Tells whether the driver has refused a statement because another one is running. */
  isRefusal(error: unknown): boolean;
  /** Makes the connection report its iterators to iterators.js, unless adapt() has done so. */
  observeIterators?(): void;
}
