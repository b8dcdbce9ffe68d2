/** One run of a job. Without a lease (no sidecar, observe mode, no key) it names nothing, and is never aborted. */
export interface Job {
  /** The id of the lease, if the job has one. */
  readonly lease: string | undefined
  /** Aborts with a LeaseLost when the lease is lost. */
  readonly signal: AbortSignal
  /** The headers for a request to CouchDB. */
  readonly http: Record<string, string>
  /** The headers for a message. */
  readonly amqp: Record<string, string>
  /** A fetch for CouchDB, which adds the job's header and signal to each request. */
  readonly fetch: typeof fetch
}

/** A message of amqplib. */
export interface Message {
  properties: { headers?: Record<string, unknown> | undefined }
}

/** The job has lost its lease. */
export class LeaseLost extends Error {}

/**
 * Runs the work of a message, or work under the lease with the given id. It rejects with a LeaseLost if the lease
 * is known to be lost at the start, or if the work fails after a loss. Acknowledge the message, or release the lease, afterwards.
 */
export function run<Result> (
  source: Message | string | null | undefined,
  work: (job: Job) => Result | PromiseLike<Result>
): Promise<Result>
