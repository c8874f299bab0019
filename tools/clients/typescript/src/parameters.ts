/** Checks the times and flags that callers pass. */

/** `what` names the time in errors. */
export function toMilliseconds(time: Date | number, what: string): number {
  const milliseconds = time?.valueOf();
  if (Number.isSafeInteger(milliseconds) && milliseconds >= 0) return milliseconds;
  throw new RangeError(`${what} must be a Date, or whole milliseconds since 1970`);
}

export function checkedFlag(flag: boolean | undefined, what: string): boolean {
  if (flag === undefined || typeof flag === "boolean") return flag ?? false;
  throw new TypeError(`${what} must be a boolean, not ${typeof flag}`);
}

/** Older nodes refuse this parameter, so it is sent only if it is set. */
export function reverseQuery(reverse: boolean | undefined): { reverse?: string } {
  return checkedFlag(reverse, "reverse") ? { reverse: "true" } : {};
}
