/** Pauses between attempts. They double up to a limit, and are random so that competing clients drift apart. */

const FIRST_DELAY_MS = 5;
const LONGEST_DELAY_MS = 500;

export class Backoff {
  readonly #deadline: number;
  #delayMs = FIRST_DELAY_MS;

  constructor(timeoutMs: number) {
    if (typeof timeoutMs !== "number" || Number.isNaN(timeoutMs)) throw new TypeError("a timeout must be a number");
    this.#deadline = performance.now() + timeoutMs;
  }

  get remainingMs(): number {
    return this.#deadline - performance.now();
  }

  /** Resolves to false, without a pause, once the timeout has passed. */
  async wait(): Promise<boolean> {
    const { remainingMs } = this;
    if (remainingMs <= 0) return false;
    await new Promise((done) => setTimeout(done, Math.min(remainingMs, this.#delayMs * (0.5 + Math.random()))));
    this.#delayMs = Math.min(2 * this.#delayMs, LONGEST_DELAY_MS);
    return true;
  }
}
