/** Checks the times and flags that callers pass. */

/** `what` names the time in errors. */
export function toMilliseconds(time: Date | number, what: string): number {
  const milliseconds = time?.valueOf();
  if (Number.isSafeInteger(milliseconds) && milliseconds >= 0) return milliseconds;
  throw new RangeError(`${what} must be a Date, or whole milliseconds since 1970`);
}

/** Refuses a number in too small a unit, which would lock a hold for millennia. */
export function checkedDeadline(deadline: Date | number): bigint {
  // Programs write "never" as a power of two, or as a power of ten, which is outside the range.
  if (typeof deadline === "number" && 2 ** Math.round(Math.log2(deadline)) !== deadline) {
    for (const [unit, perMillisecond] of Object.entries({ microseconds: 1e3, nanoseconds: 1e6 })) {
      if (!isInThisCentury(Math.floor(deadline / perMillisecond))) continue;
      throw new RangeError(`the deadline ${deadline} looks like ${unit}; give a Date, or milliseconds since 1970`);
    }
  }
  return BigInt(toMilliseconds(deadline, "a deadline"));
}

/** The range is that of the node's parser of times. */
function isInThisCentury(milliseconds: number): boolean {
  return milliseconds > 1e12 && milliseconds < 4.2e12;
}

export function checkedFlag(flag: boolean | undefined, what: string): boolean {
  if (flag === undefined || typeof flag === "boolean") return flag ?? false;
  throw new TypeError(`${what} must be a boolean, not ${typeof flag}`);
}

/** Older nodes refuse this parameter, so it is sent only if it is set. */
export function reverseQuery(reverse: boolean | undefined): { reverse?: string } {
  return checkedFlag(reverse, "reverse") ? { reverse: "true" } : {};
}
