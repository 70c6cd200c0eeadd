// The helper for Vitest. vitest.d.mts documents it.

// @ts-expect-error It is installed by the project that uses this helper.
import { afterAll, beforeAll, beforeEach } from "vitest";
import { registerServer } from "./hooks.cjs";

export function useTercet(...args) {
  return registerServer({ beforeAll, beforeEach, afterAll }, args);
}
