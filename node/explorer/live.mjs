/** The parts of a page that refresh themselves. They hold still while the reader uses them. */

import { el, number } from "./dom.js";

/** Blocks may arrive faster than anyone reads, so a part is drawn at most this often. */
const DRAW_MS = 250;

/**
 * The element under the pointer. A finger cannot hover while it aims, so its element counts until the next touch.
 * @type {Node | null}
 */
let pointed = null;
document.addEventListener("pointerover", ({ target }) => (pointed = /** @type {Node} */ (target)));
document.addEventListener("pointerout", ({ pointerType }) => {
  if (pointerType !== "touch") pointed = null;
});

/**
 * Whether the element has the pointer, the keyboard's focus or selected text.
 * @type {(element: HTMLElement) => boolean}
 */
function isInUse(element) {
  if (element.contains(pointed) || element.contains(document.activeElement)) return true;
  const selection = getSelection();
  return selection?.type === "Range" && selection.getRangeAt(0).intersectsNode(element);
}

/**
 * Repeats `work` while the page is visible, also after a failure. The pause begins when a run ends, so runs never
 * overlap, and a slow answer cannot replace a newer one.
 * @param {number} pauseMs
 * @param {() => unknown} work
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export async function every(pauseMs, work, signal) {
  for (;;) {
    await new Promise((resume) => setTimeout(resume, pauseMs));
    if (signal.aborted) return;
    try {
      if (!document.hidden) await work();
    } catch (error) {
      console.debug(error);
    }
  }
}

/** A part of a page that is redrawn only while it is not in use. Otherwise it says how many rows wait. */
export class LivePart {
  /** @type {HTMLElement} */
  content = el("div");
  /** @type {HTMLElement} */
  #note = el("span", { class: "paused" });
  /** @type {HTMLElement} */
  element = el("div", { class: "live-part" }, this.#note, this.content);
  /** @type {(() => void) | null} */
  #pendingDraw = null;
  #waitingRows = 0;

  /**
   * @param {AbortSignal} signal
   * @param {HTMLElement[]} below Elements that move if this part changes its height. Their use holds it still too.
   */
  constructor(signal, below = []) {
    every(DRAW_MS, () => this.#refresh([this.element, ...below].some(isInUse)), signal);
  }

  /**
   * Schedules `draw` in place of any earlier one that has not run. It runs at once if the part is not on the page yet.
   * @param {() => void} draw Changes `content`.
   * @param {number} waitingRows How many rows have arrived since the part was last drawn.
   */
  update(draw, waitingRows = 0) {
    this.#pendingDraw = draw;
    this.#waitingRows = waitingRows;
    if (!this.element.isConnected) this.#refresh(false);
  }

  /** @param {boolean} isHeld */
  #refresh(isHeld) {
    if (!isHeld) {
      this.#pendingDraw?.();
      this.#pendingDraw = null;
    }
    const paused = this.#waitingRows > 0 ? `Paused: ${number(this.#waitingRows)} new` : "Paused";
    const text = this.#pendingDraw ? paused : "";
    if (this.#note.textContent !== text) this.#note.textContent = text;
  }
}
