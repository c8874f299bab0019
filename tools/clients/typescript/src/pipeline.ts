/** Bounded concurrency for `Client.submitMany`. */

/** Each transaction in flight takes a connection. */
const LARGEST_WINDOW = 1024;
/** After this many consecutive timeouts the network is taken to be down, and the rest is not sent. */
const GIVE_UP_AFTER = 8;

/** `Client.submitMany` gave up before it reached this transaction. It is safe to submit it again. */
export class NotSent extends Error {
  override name = "NotSent";
}

export function checkedWindow(window: number): number {
  if (Number.isInteger(window) && window >= 1 && window <= LARGEST_WINDOW) return window;
  throw new RangeError(`window must be a whole number between 1 and ${LARGEST_WINDOW}`);
}

/** Submits the items in order, at most `window` at a time, and returns the result or the error of each. */
export async function pipeline<T, R>(
  items: T[],
  window: number,
  submit: (item: T) => Promise<R>,
  isTimeout: (error: unknown) => boolean,
): Promise<(R | Error)[]> {
  const cause = `${GIVE_UP_AFTER} transactions in a row timed out or could not be signed`;
  const notSent = new NotSent(`not sent, because ${cause}; see their errors`);
  const outcomes = items.map((): R | Error => notSent);
  // All workers share this iterator, so each item is taken once.
  const queue = items.entries();
  let timeouts = 0;
  let isStopped = false;
  async function work(): Promise<void> {
    for (const [index, item] of queue) {
      if (isStopped) return;
      try {
        outcomes[index] = await submit(item);
        timeouts = 0;
      } catch (error) {
        outcomes[index] = error instanceof Error ? error : new Error(String(error), { cause: error });
        timeouts = isTimeout(error) ? timeouts + 1 : 0;
        isStopped ||= timeouts >= GIVE_UP_AFTER;
      }
    }
  }
  await Promise.all(Array.from({ length: window }, work));
  return outcomes;
}
