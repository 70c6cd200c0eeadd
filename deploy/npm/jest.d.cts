import type { Server } from "./index.cjs";

/**
 * Runs `tercet dev` with these further arguments for the tests of this file or `describe` block, and
 * empties it before each. Clients for SQS and SNS talk to it.
 */
export function useTercet(...args: string[]): Omit<Server, "stop">;
