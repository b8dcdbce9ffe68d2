/** One run of a job. Without a lease (no sidecar, observe mode, no key) it names nothing, and is never aborted. */
export interface Job {
  /** The id of the lease, if the job has one. */
  readonly lease: string | undefined
  /** The fencing token of the lease, if the job has one. */
  readonly token: number | undefined
  /** Whether the job has lost its lease. */
  readonly lost: boolean
  /** Why the job is lost: the reason of the sidecar's event, such as 'revoked', or else 'sidecar_gone', 'sidecar_silent' or 'unknown'. */
  readonly reason: string | undefined
  /**
   * Calls a function once, when the job is lost or if it already is, but never after the run. The run waits for the
   * function's promise, and a failure is only a warning. The result removes the function.
   */
  readonly onLost: (callback: () => unknown) => () => void
  /** Aborts with a LeaseLost when the lease is lost. */
  readonly signal: AbortSignal
  /** The headers for a request to CouchDB. */
  readonly http: Record<string, string>
  /** The headers for a message. */
  readonly amqp: Record<string, string>
  /** A fetch for CouchDB, which adds the job's header and signal to each request. */
  readonly fetch: typeof fetch
}

/** A message of amqplib, rascal or @cloudamqp/amqp-client. */
export interface Message {
  properties: { headers?: Record<string, unknown> | undefined }
}

/** What a job comes from. Any other plain object counts as headers, so do not pass the body of a message. */
export type Source =
  | Message
  | { headers?: Record<string, unknown> | undefined } // a message of rabbitmq-client, or the properties of a message
  | { getMessage: () => object } // the RmqContext of NestJS
  | Record<string, unknown> // headers, or a message as NestJS declares it
  | string // the id of a lease
  | null
  | undefined

/** The job has lost its lease. */
export class LeaseLost extends Error {
  /** As in Job. */
  reason: string | undefined
}

/**
 * Runs the work of a message, or work under the lease with the given id. It rejects with a LeaseLost if the lease
 * is known to be lost at the start, or if the work fails after a loss. Acknowledge the message, or release the lease, afterwards.
 *
 * If the work fails otherwise, the sidecar hears the error's type and its first line, for `fencerider failures`.
 *
 * With a LeaseLost, the message gets two more headers. They make the sidecar withhold a retry that copies the headers,
 * since the job comes back by itself. A source that cannot be read is a TypeError.
 */
export function run<Result> (
  source: Source,
  work: (job: Job) => Result | PromiseLike<Result>
): Promise<Result>

/** A lease for a worker's own unit test. It needs no sidecar, and only lose ends it. */
export interface TestLease {
  readonly id: string
  /** The headers of a message under this lease. */
  readonly headers: Record<string, unknown>
  /** Aborts the jobs of the lease before it returns, and those that begin later. The default reason is 'revoked'. */
  readonly lose: (reason?: string) => void
}

export const testing: {
  /** Returns a new lease. The default token is 1. */
  lease: (options?: { token?: number }) => TestLease
}
