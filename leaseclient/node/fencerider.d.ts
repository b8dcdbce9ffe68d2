/**
 * One attempt at a job. A job has no lease if there is no sidecar, if the sidecar is in observe
 * mode, or if the job has no key. Such a job sends no lease ID and is never aborted.
 */
export interface Job {
  /** The lease ID, or undefined if the job has no lease. */
  readonly lease: string | undefined
  /** The lease's fencing token, or undefined if the job has no lease. */
  readonly token: number | undefined
  /** Whether the job has lost its lease. */
  readonly lost: boolean
  /**
   * Why the lease was lost, or undefined if it hasn't been. The value is the reason in the
   * sidecar's event, such as 'revoked', or 'sidecar_gone', 'sidecar_silent' or 'unknown'.
   */
  readonly reason: string | undefined
  /**
   * Registers a callback that is called once when the job loses its lease, or immediately if the
   * lease is already lost. It is never called after the job's work has finished. Returns a function
   * that unregisters the callback.
   *
   * If the callback returns a promise, `run` waits for it. An error from the callback only emits a
   * process warning.
   */
  readonly onLost: (callback: () => unknown) => () => void
  /** A signal that is aborted with a LeaseLost error when the job loses its lease. */
  readonly signal: AbortSignal
  /** The HTTP headers that carry the lease ID. Add them to each CouchDB request. */
  readonly http: Record<string, string>
  /** The AMQP headers that carry the lease ID. Add them to each message that the job publishes. */
  readonly amqp: Record<string, string>
  /**
   * A `fetch` for CouchDB that adds the lease ID header and the job's abort signal to each request.
   */
  readonly fetch: typeof fetch
}

/** A message as delivered by amqplib, rascal or @cloudamqp/amqp-client. */
export interface Message {
  properties: { headers?: Record<string, unknown> | undefined }
}

/**
 * The values from which `run` can read a job's lease. Any other plain object is treated as message
 * headers, so don't pass a message body.
 */
export type Source =
  | Message
  | { headers?: Record<string, unknown> | undefined } // A rabbitmq-client message, or a message's properties.
  | { getMessage: () => object } // A NestJS RmqContext.
  | Record<string, unknown> // Message headers, or a message as NestJS types it.
  | string // A lease ID.
  | null
  | undefined

/** The error that indicates that a job has lost its lease. */
export class LeaseLost extends Error {
  /** Why the lease was lost. The values are the same as for Job.reason. */
  reason: string | undefined
}

/**
 * Runs `work` under the lease of a delivered message, or under the lease with the given ID.
 * Acknowledge the message, or release the lease, after the returned promise has settled.
 *
 * The promise rejects with LeaseLost if the lease is already known to be lost at the start, or if
 * `work` throws after the lease is lost. If `work` throws while the lease is held, the error's type
 * and the first line of its message are sent to the sidecar, and appear in `fencerider failures`.
 * If `source` isn't a supported value, the promise rejects with a TypeError.
 *
 * A job that loses its lease is redelivered, so a retry message published by your framework would
 * run it twice. Before rejecting with LeaseLost, `run` therefore adds two headers to the message,
 * which make the sidecar discard any message that copies them.
 */
export function run<Result> (
  source: Source,
  work: (job: Job) => Result | PromiseLike<Result>
): Promise<Result>

/** A fake lease for unit tests. It needs no sidecar, and is held until the test calls `lose`. */
export interface TestLease {
  readonly id: string
  /** The message headers that a sidecar would set when delivering a job under this lease. */
  readonly headers: Record<string, unknown>
  /**
   * Marks the lease as lost. Running jobs are aborted synchronously, and later jobs under this
   * lease don't start. `reason` defaults to 'revoked'.
   */
  readonly lose: (reason?: string) => void
}

export const testing: {
  /** Creates a fake lease for a unit test. Its fencing token defaults to 1. */
  lease: (options?: { token?: number }) => TestLease
}
