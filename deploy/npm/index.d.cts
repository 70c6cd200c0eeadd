/** A span of time. Its parts are added up. */
export interface Duration {
  weeks?: number;
  days?: number;
  hours?: number;
  minutes?: number;
  seconds?: number;
  milliseconds?: number;
}

/** A running `tercet dev`: Amazon SQS and SNS on a free port of this machine. */
export class Server {
  private constructor();
  /** Starts one with these further arguments. Rejects with the server's reason if that fails. */
  static start(...args: string[]): Promise<Server>;
  /** The endpoint for SQS and SNS, such as http://127.0.0.1:40123. */
  readonly endpointUrl: string;
  /** The address for `tercet --server`, such as 127.0.0.1:40124. */
  readonly grpcAddress: string;
  /** The variables that point an AWS SDK and the command `tercet` at this server. */
  readonly environment: Record<string, string>;
  /** The server's time. After `advance` it is ahead of this machine's. */
  now(): Promise<Date>;
  /**
   * Moves the server's clock ahead. Resolves to its new time, when everything has happened that
   * became due on the way.
   */
  advance(duration: Duration): Promise<Date>;
  /** Deletes everything, sets the clock back, and creates the queues of the arguments again. */
  reset(): Promise<void>;
  /** Stops the server, which deletes its data. */
  stop(): Promise<void>;
}

/** The path of the program `tercet`. Throws if the package has none for this machine. */
export function findProgram(): string;
