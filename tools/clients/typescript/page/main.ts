/** The receipt page: takes the reader's files, and shows the answer. Text reaches the page only as text nodes. */

import { fromHex } from "../src/encoding.js";
import { readGenesis } from "../src/genesis.js";
import { readWitnessPolicy } from "../src/witnesses.js";
import { type Answer, type Fact, verdict, visible } from "./answer.js";
import { type Files, SLOTS, type Slot, type Trust, check, slotOf } from "./check.js";
import { fingerprint } from "./fingerprint.js";

const find = <T extends HTMLElement>(selector: string): T => document.querySelector<T>(selector)!;

function element(tag: string, content: string | Node[], className = ""): HTMLElement {
  const created = Object.assign(document.createElement(tag), { className });
  created.append(...(typeof content === "string" ? [content] : content));
  return created;
}

const factElements = ([label, text, style]: Fact) => [element("dt", label), element("dd", text, style)];

function show({ tone, headline, paragraphs, sections }: Answer): void {
  find("#verdict").className = tone;
  find("#verdict div").replaceChildren(element("h2", headline), ...paragraphs.map((text) => element("p", text)));
  const details = sections.map(({ heading, groups }) => {
    const lists = groups.map((facts) => element("dl", facts.flatMap(factElements)));
    return element("section", [element("h2", heading), ...lists]);
  });
  // After a confirmation the reader needs what, when and who. After anything else, the files come next.
  find("#summary").replaceChildren(...details.splice(0, tone === "yes" ? 1 : 0));
  find("#details").replaceChildren(...details);
  find("progress").hidden = true;
}

class Checker {
  readonly #trust: Trust;
  #files: Files = {};
  /** Of the document, once it has been read to its end. */
  #fingerprint: { file: File; value: string } | undefined;
  /** Stops the check of the previous files, whose answer must not appear beside the new ones. */
  #running = new AbortController();
  readonly #hints = new Map(SLOTS.map((slot) => [slot, find(`#${slot} .name`).textContent]));

  constructor(trust: Trust) {
    this.#trust = trust;
  }

  choose(files: Files): Promise<void> {
    // The cosignatures and the proofs of the sender and the time belong to one receipt, and go with it.
    const kept = files.receipt && this.#files.receipt ? { document: this.#files.document } : this.#files;
    return this.#check({ ...kept, ...files });
  }

  clear(): Promise<void> {
    return this.#check({});
  }

  /** Gives each file to the slot that its name or content suggests. */
  async drop(dropped: File[]): Promise<void> {
    find("main").ariaBusy = "true";
    const slots = await Promise.all(dropped.map(slotOf));
    if (new Set(slots).size === slots.length) {
      return this.choose(Object.fromEntries(slots.map((slot, index) => [slot, dropped[index]])));
    }
    await this.clear();
    show(verdict("no", "These files were not checked", "Choose one receipt and one document, with the buttons below."));
  }

  async #check(files: Files): Promise<void> {
    this.#running.abort();
    this.#running = new AbortController();
    const { signal } = this.#running;
    this.#files = files;
    for (const slot of SLOTS) {
      const file = files[slot];
      find(`#${slot}`).classList.toggle("chosen", file !== undefined);
      find(`#${slot} .name`).textContent = file ? visible(file.name) : this.#hints.get(slot)!;
    }
    find("main").ariaBusy = "true";
    show(verdict("open", "Checking…", "A large document can take a few minutes."));
    const answer = await check(this.#trust, files, (file) => this.#hash(file, signal));
    if (signal.aborted) return;
    show(answer);
    find("main").ariaBusy = null;
    if (files.receipt) find("#verdict").scrollIntoView({ block: "nearest" });
  }

  async #hash(file: File, signal: AbortSignal): Promise<string> {
    if (this.#fingerprint?.file === file) return this.#fingerprint.value;
    const value = await fingerprint(file, (share) => {
      signal.throwIfAborted();
      Object.assign(find("progress"), { hidden: false, value: share });
    });
    this.#fingerprint = { file, value };
    return value;
  }
}

function start(trust: Trust): void {
  for (const name of document.querySelectorAll(".network-name")) name.textContent = visible(trust.genesis.name);
  find("#network-id").textContent = trust.genesis.id;
  find("#cosignatures").hidden = trust.witnesses === null;
  find("#files").hidden = false;

  const checker = new Checker(trust);
  for (const slot of SLOTS) {
    const input = find<HTMLInputElement>(`#${slot} input`);
    input.addEventListener("change", () => {
      const file = input.files?.[0];
      // Otherwise, choosing the same file again after an edit would leave the old answer standing.
      input.value = "";
      if (file) void checker.choose({ [slot]: file });
    });
  }
  addEventListener("dragover", (event) => event.preventDefault());
  addEventListener("drop", (event) => {
    event.preventDefault();
    const files = [...(event.dataTransfer?.files ?? [])];
    const slot = event.target instanceof Element && (event.target.closest("label")?.id as Slot | undefined);
    if (slot && files.length === 1) void checker.choose({ [slot]: files[0] });
    else if (files.length > 0) void checker.drop(files);
  });
  find("#clear").addEventListener("click", () => void checker.clear());
  find("#print").addEventListener("click", () => print());
  void checker.clear();
}

try {
  const { genesis = "", witnesses } = document.body.dataset;
  const policy = witnesses ? readWitnessPolicy(fromHex(witnesses)) : null;
  start({ genesis: readGenesis(fromHex(genesis)), witnesses: policy });
} catch (error) {
  show(verdict("no", "This page is damaged", "It cannot check anything. Ask for a new copy.", visible(String(error))));
}
