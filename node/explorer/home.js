/** The overview: how high the chain is, how fast it grows, who leads, and what came last. Live. */

import { get, networkSummary, now, to, watch } from "./api.js";
import { LOCAL, unlessOlder } from "./assets-api.mjs";
import { BLOCKS, blockRow, transactionTable } from "./blocks.js";
import { data, el, hash, number, svg, table } from "./dom.js";
import { LivePart, every } from "./live.mjs";
import { NODES, nodeRows } from "./members.js";

const SECONDS = 120;
const LIST = 8;
const TAKEN = 1000;
/** Most blocks that are asked for to fill the chart. */
const MOST = 8000;
const SHORT = BLOCKS.slice(0, 3);

export async function showHome(place, signal) {
  const [{ nodes: known }, { blocks }] = await Promise.all([
    networkSummary(),
    get(`/v1/blocks?limit=${TAKEN}`, signal),
  ]);
  const view = new Overview(blocks, known, signal);
  await Promise.all([view.askNodes(signal), view.askTransactions(signal)]);
  view.draw();
  place("", view.elements());
  const fit = new ResizeObserver(() => view.drawChart());
  fit.observe(view.plot);
  signal.addEventListener("abort", () => fit.disconnect());
  const say = (isLive) => {
    view.connection.className = isLive ? "connection live" : "connection";
    view.connection.textContent = isLive ? "Live" : "Reconnecting";
  };
  watch({ only: "blocks", from: Number(blocks[0].height) + 1 }, (_, block) => view.take(block), signal, say);
  // Blocks may come faster than anyone reads: they are drawn four times a second.
  every(250, async () => view.isNew && view.draw(), signal);
  every(1000, async () => view.drawChart(), signal);
  every(1000, () => view.askTransactions(signal), signal);
  every(2000, () => view.askNodes(signal), signal);
  // Without them, the chart begins later.
  view.askEarlier(signal).catch(() => {});
}

class Overview {
  /** Newest first. */
  #blocks;
  #known;
  #transactions = [];
  #seen = -1;
  #nodes = [];
  #earlierNodes = [];
  #own = {};
  /** How many transactions the stream has announced, and how many it had when the list was last fetched and drawn. */
  #counts = { announced: 0, fetched: 0, drawn: 0 };
  #drawnHeight = 0;
  isNew = true;

  connection = el("span", { class: "connection", role: "status" }, "Connecting");
  plot = el("div");
  columns = el("div", { class: "columns" });

  constructor(blocks, known, signal) {
    this.#blocks = blocks;
    this.#known = known;
    this.figures = new LivePart(signal);
    this.transactions = new LivePart(signal, [this.columns]);
    this.blocks = new LivePart(signal);
    this.nodes = new LivePart(signal);
  }

  elements() {
    const part = (name, href, content) => el("section", {}, el("h2", {}, name, " ", el("a", { href }, "all")), content);
    this.columns.append(
      part("Latest blocks", "#/blocks", this.blocks.element),
      part("Nodes", "#/nodes", this.nodes.element),
    );
    return [
      el("h1", { class: "hidden" }, "Overview"),
      this.figures.element,
      el(
        "figure",
        { class: "chart" },
        el("figcaption", {}, el("span", {}, "Transactions per second"), this.connection),
        this.plot,
      ),
      part("Latest transactions", "#/transactions", this.transactions.element),
      this.columns,
    ];
  }

  take(block) {
    this.#blocks.unshift(block);
    this.#counts.announced += Number(block.count);
    const oldest = now() - 2 * SECONDS * 1000;
    while (this.#blocks.length > TAKEN && Number(this.#blocks.at(-1).time) < oldest) this.#blocks.pop();
    this.isNew = true;
  }

  async askNodes(signal) {
    [this.#earlierNodes, this.#nodes, this.#own] = await Promise.all([
      this.#nodes,
      get("/v1/nodes", signal).then(({ nodes }) => nodes),
      get("/v1/status", signal),
    ]);
    this.isNew = true;
  }

  /** What the chart has room for. */
  async askEarlier(signal) {
    for (let asked = TAKEN; asked < MOST && this.#begin() > now() - SECONDS * 1000; asked += TAKEN) {
      const { blocks } = await get(`/v1/blocks?limit=${TAKEN}&before=${this.#blocks.at(-1).height}`, signal);
      if (blocks.length === 0) return;
      this.#blocks.push(...blocks);
      this.isNew = true;
    }
  }

  /** Since when all blocks are known here, in ms. */
  #begin() {
    const { height, time } = this.#blocks.at(-1);
    return Number(height) === 0 ? 0 : Number(time);
  }

  /** Those of the latest blocks that have any, until there are enough for the list. */
  async askTransactions(signal) {
    const full = this.#blocks.filter(({ count, height }) => Number(count) > 0 && Number(height) > this.#seen);
    if (full.length === 0) return;
    const newest = Number(full[0].height);
    const { announced } = this.#counts;
    // If asked for more than these blocks have, the node would search the older ones too.
    const limit = Math.min(LIST, full.reduce((sum, { count }) => sum + Number(count), 0));
    const page = await unlessOlder(get(`/v1/activity?${LOCAL}&before=${newest + 1}.0&limit=${limit}`, signal), null);
    if (page === null) return;
    const found = page.transactions.filter(({ height }) => Number(height) > this.#seen);
    this.#seen = newest;
    this.#counts.fetched = announced;
    this.#transactions = [...found, ...this.#transactions].slice(0, LIST);
    this.isNew = true;
  }

  draw() {
    this.isNew = false;
    this.drawChart();
    this.nodes.update(() => this.#drawNodes());
    this.blocks.update(() => this.#drawBlocks(), Number(this.#blocks[0].height) - this.#drawnHeight);
    this.transactions.update(() => this.#drawTransactions(), this.#counts.announced - this.#counts.drawn);
  }

  #drawNodes() {
    this.nodes.content.replaceChildren(table(NODES, nodeRows(this.#nodes, this.#known, this.#earlierNodes)));
  }

  #drawBlocks() {
    const rows = this.#blocks.slice(0, LIST).map((block) => blockRow(block, SHORT));
    this.blocks.content.replaceChildren(table(SHORT, rows));
    this.#drawnHeight = Number(this.#blocks[0].height);
  }

  #drawTransactions() {
    const empty = "No transactions yet. New ones appear here automatically.";
    this.transactions.content.replaceChildren(transactionTable(this.#transactions, empty));
    this.#counts.drawn = this.#counts.fetched;
  }

  /** The rate in each `length` seconds, the latest last; null where not all blocks are known. */
  #rates(length) {
    const end = Math.ceil(now() / 1000 / length);
    const begin = this.#begin() / 1000 / length;
    const sums = Array.from({ length: SECONDS / length }, (_, at) => (end - SECONDS / length + at < begin ? null : 0));
    for (const { time, count } of this.#blocks) {
      const at = sums.length - (end - Math.floor(Number(time) / 1000 / length));
      const place = Math.min(at, sums.length - 1);
      if (at >= 0 && sums[place] !== null) sums[place] += Number(count);
    }
    return sums.map((sum) => sum && sum / length);
  }

  drawChart() {
    const rates = this.#rates(2);
    this.figures.update(() => this.#drawFigures(rates.slice(-6, -1).reduce((sum, rate) => sum + rate, 0) / 5));
    const width = this.plot.clientWidth;
    this.plot.replaceChildren(
      chart(width < 500 ? this.#rates(4) : rates, width),
      el(
        "p",
        { class: "axis", "aria-hidden": "true" },
        el("span", {}, "2 min ago"),
        el("span", {}, "1 min ago"),
        el("span", {}, "now"),
      ),
    );
  }

  #drawFigures(rate) {
    const [tip] = this.#blocks;
    const { term, leader } = this.#own;
    // The status is seconds older than the tip, so each certificate is compared with the height of its own source.
    const included = this.#blocks.find(({ certificate }) => certificate)?.certificate;
    const [height, certified] =
      Number(included) > Number(this.#own.certified)
        ? [tip.height, included]
        : [this.#own.executed, this.#own.certified];
    const behind = certified ? Math.max(0, Number(height) - Number(certified)) : null;
    const figure = (name, value, note) =>
      el("div", {}, el("dt", {}, name), el("dd", {}, value), el("dd", { class: "quiet" }, note));
    const figures = el(
      "dl",
      { class: "figures" },
      figure("Height", el("a", { href: to.block(tip.height) }, number(tip.height)), hash(tip.hash)),
      figure("Transactions per second", rate < 10 ? rate.toFixed(1) : number(Math.round(rate)), "10-second average"),
      figure("Leader", leader ? data(leader) : el("span", { class: "warn" }, "none"), `term ${number(term)}`),
      figure(
        "Certified",
        certified ? number(certified) : "–",
        behind === null ? "no certificate yet" : behind === 0 ? "up to date" : `${number(behind)} behind`,
      ),
    );
    this.figures.content.replaceChildren(figures);
  }
}

/** The next of 1, 2, 5, 10, 20, 50, ... */
function roundUp(rate) {
  const power = 10 ** Math.floor(Math.log10(Math.max(rate, 1)));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= rate);
}

/** As on a quipu: a strand for each moment, and a knot at its end. */
function chart(strands, width) {
  const [height, room] = [130, 8];
  const top = roundUp(Math.max(...strands));
  const gap = width / strands.length;
  const y = (rate) => height - (rate / top) * (height - 2 * room);
  const lines = [top, top / 2].map((rate) => [
    svg("line", { class: "rule", x1: 0, x2: width, y1: y(rate), y2: y(rate) }),
    svg("text", { x: 0, y: y(rate) - 4 }, rate.toLocaleString("en")),
  ]);
  const drawn = strands.map((rate, index) => {
    const x = (index + 0.5) * gap;
    if (!rate) return null;
    return [
      svg("line", { class: "strand", x1: x, x2: x, y1: height, y2: y(rate) }),
      svg("circle", { class: "knot", cx: x, cy: y(rate), r: 3.5 }),
    ];
  });
  const label = `At most ${Math.max(...strands).toLocaleString("en")} transactions per second`;
  return svg(
    "svg",
    { viewBox: `0 0 ${width} ${height + 1}`, height: height + 1, role: "img", "aria-label": label },
    lines,
    svg("line", { class: "cord", x1: strands.lastIndexOf(null) * gap + gap, x2: width, y1: height, y2: height }),
    drawn,
  );
}
