/** The parameters that select a past state or a period. */

import { typeOf } from "./arguments.js";
import { toMilliseconds } from "./parameters.js";

/** In 2001. A node could take a shorter number for seconds or for a date. */
const SMALLEST_MILLISECONDS = 10 ** 12;

/** A `Date`, or text that the node parses: a height, a time with its offset, a date, or milliseconds since 1970. */
export type When = string | Date;

/** The value of the parameter `at`. The node reads text, and refuses what is neither a height nor a time. */
export function atParameter(at: When | undefined): string | undefined {
  if (typeOf(at) !== "Date") return at as string | undefined;
  if (Number.isNaN(at!.valueOf())) throw new RangeError("at is an invalid Date");
  return (at as Date).toISOString();
}

/** A number of up to 12 digits is a height. A longer one is milliseconds, and any other text is a time too. */
export function isTime(at: unknown): boolean {
  if (typeof at === "string") return !/^\s*\+?\d{1,12}\s*$/.test(at);
  return typeOf(at) === "Date" || Number(at) >= SMALLEST_MILLISECONDS;
}

/** Each time is as in `When`. The node reads ten digits as Unix seconds, and warns of a height. */
export interface Period {
  /** Inclusive. */
  since?: When | number;
  /** Exclusive. */
  until?: When | number;
}

/** Older nodes refuse these parameters, so they are sent only if they are set. */
export function periodQuery({ since, until }: Period): Record<string, string> {
  const text = (time: When | number, what: string) => {
    if (typeof time === "string") return time;
    // Older nodes take milliseconds, but no text. No block is as old as the short numbers, so 0 selects the same.
    const number = toMilliseconds(time, what);
    return typeof time !== "number" && number < SMALLEST_MILLISECONDS ? "0" : String(number);
  };
  return {
    ...(since !== undefined && { since: text(since, "since") }),
    ...(until !== undefined && { until: text(until, "until") }),
  };
}
