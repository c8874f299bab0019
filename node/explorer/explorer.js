/**
 * The frame of the explorer: which page is shown, the search field, the colours, the keys. Each page is a module of its
 * own.
 */

import { Refused, forget, get, networkSummary, url } from "./api.js";
import { el, plain, visible } from "./dom.js";
import { showAccount } from "./account.mjs";
import { showTransactions } from "./activity.mjs";
import { showAsset, showAssets } from "./assets.mjs";
import { showBlock, showBlocks } from "./blocks.js";
import { showGovernance } from "./governance.mjs";
import { showHome } from "./home.js";
import { showIntent, showLinks } from "./intents.mjs";
import { showKey, showKeys } from "./keys.js";
import { showMember, showMembers, showNodes } from "./members.js";
import { showInstruction } from "./payment.mjs";
import { showRules } from "./rules.mjs";
import { search, showFound } from "./search.js";
import { loadSharded } from "./shards.mjs";
import { inDoubtNote } from "./steps.mjs";
import { showTransaction } from "./transaction.js";

const PAGES = {
  "": showHome,
  blocks: showBlocks,
  block: showBlock,
  transactions: showTransactions,
  transaction: showTransaction,
  keys: showKeys,
  key: showKey,
  rules: showRules,
  assets: showAssets,
  asset: showAsset,
  account: showAccount,
  instruction: showInstruction,
  links: showLinks,
  intent: showIntent,
  members: showMembers,
  member: showMember,
  governance: showGovernance,
  nodes: showNodes,
  search: showFound,
};
/** Which entry of the menu a page belongs to. */
const MENU = {
  block: "blocks",
  transaction: "transactions",
  key: "keys",
  rules: "keys",
  asset: "assets",
  account: "assets",
  instruction: "assets",
  intent: "links",
  member: "members",
};

const content = document.getElementById("content");
const query = document.getElementById("query");
let shown = new AbortController();

/**
 * Shows what the address names. A page gets the parts of the address, a signal that ends with it, and `place`, which
 * puts its elements where they are seen: it is called once there is something to show.
 */
async function show() {
  shown.abort();
  forget();
  shown = new AbortController();
  const { signal } = shown;
  const [name, ...parts] = location.hash.replace(/^#\/?/, "").split("/");
  for (const link of document.querySelectorAll("nav a")) {
    const isHere = link.getAttribute("href") === `#/${MENU[name] ?? name}`;
    isHere ? link.setAttribute("aria-current", "page") : link.removeAttribute("aria-current");
  }
  if (name !== "search" && document.activeElement !== query) query.value = "";
  const address = location.hash;
  content.setAttribute("aria-busy", "true");
  const place = (title, ...elements) => {
    if (signal.aborted) return;
    document.title = title ? `${plain(title)} – Quipu` : "Quipu";
    content.dataset.shown = address;
    content.replaceChildren(...elements.flat().filter(Boolean));
    content.removeAttribute("aria-busy");
  };
  try {
    const page = Object.hasOwn(PAGES, name) ? PAGES[name] : () => place("Not found", nothing());
    await loadSharded(signal);
    await page(place, signal, ...parts);
  } catch (error) {
    if (signal.aborted) return;
    error.status === 401 ? place("Log in", login()) : place("Error", failure(error));
    if ([0, 502, 503, 504].includes(error.status)) setTimeout(() => signal.aborted || show(), 3000);
  }
}

const nothing = () => [
  el("h1", {}, "There is no such page"),
  el("p", {}, el("a", { href: "#/" }, "Go to the overview")),
];

function failure(error) {
  const again = el("button", { type: "button" }, "Try again");
  again.addEventListener("click", show);
  const isMissing = error.status === 404;
  return [
    el("h1", {}, isMissing ? "Not found" : "This page cannot be shown"),
    el("p", {}, error instanceof Refused ? visible(error.message) : `Internal error in the explorer: ${error.message}`),
    error.hint && el("p", { class: "quiet" }, error.hint),
    inDoubtNote(error.inDoubt, "account"),
    !isMissing && again,
  ];
}

/** The node then keeps a cookie that no script can read. */
function login() {
  const token = el("input", { type: "password", id: "token", autocomplete: "current-password", required: "" });
  const refusal = el("p", { class: "bad", role: "alert" });
  const form = el(
    "form",
    { class: "login" },
    el("h1", {}, "This node requires a token"),
    el("p", { class: "quiet" }, "Ask the node's operator for one. You stay logged in for twelve hours."),
    el("label", { for: "token" }, "Token"),
    token,
    el("button", {}, "Log in"),
    refusal,
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const body = JSON.stringify({ token: token.value });
    const headers = { "Content-Type": "application/json" };
    const answer = await fetch(url("/login"), { method: "POST", headers, body });
    if (answer.ok) {
      localStorage.setItem("token", "kept");
      start();
    } else {
      refusal.textContent =
        answer.status === 401 ? "The node does not accept this token." : "Login failed. Try again.";
    }
  });
  return form;
}

/** No script sees the cookie, so that there is one is written down beside it. */
const leave = document.getElementById("leave");
leave.addEventListener("click", async () => {
  await fetch(url("/logout"), { method: "POST" });
  localStorage.removeItem("token");
  start();
});

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  localStorage.setItem("theme", theme);
  const button = document.getElementById("theme");
  button.title = `Colours: ${{ system: "system default", light: "light", dark: "dark" }[theme]}`;
  button.setAttribute("aria-label", `${button.title}. Change them`);
}

function isTyping(event) {
  return event.ctrlKey || event.metaKey || event.altKey || /^(INPUT|SELECT|TEXTAREA)$/.test(event.target.tagName);
}

document.getElementById("theme").addEventListener("click", () => {
  const themes = ["system", "light", "dark"];
  setTheme(themes[(themes.indexOf(document.documentElement.dataset.theme) + 1) % themes.length]);
});
/** The latest one: what was asked for before it leads nowhere any more. */
let searched = 0;
document.getElementById("search").addEventListener("submit", async (event) => {
  event.preventDefault();
  const text = query.value.trim();
  if (text === "") return;
  query.blur();
  const own = (searched += 1);
  const target = await search(text).catch(() => `#/search/${encodeURIComponent(text)}`);
  if (own !== searched) return;
  location.hash === target ? show() : (location.hash = target);
});
document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && event.target === query) query.blur();
  if (isTyping(event)) return;
  if (event.key === "/") {
    event.preventDefault();
    query.select();
  }
  const way = { ArrowLeft: "prev", ArrowRight: "next" }[event.key];
  if (way) content.querySelector(`a[rel=${way}]`)?.click();
});
window.addEventListener("hashchange", () => {
  window.scrollTo(0, 0);
  if (document.activeElement !== query) content.focus({ preventScroll: true });
  show();
});

/** The name of the network and of the node that serves this page. */
async function start() {
  leave.hidden = localStorage.getItem("token") === null;
  show();
  try {
    const [{ name, network: id }, node] = [await networkSummary(), await get("/v1/status")];
    document.getElementById("network").textContent = name;
    document
      .getElementById("source")
      .replaceChildren(
        `As reported by ${node.name}, running Quipu ${node.version}. Network `,
        el("span", { class: "hash", title: id }, `${id.slice(0, 8)}…${id.slice(-6)}`),
      );
  } catch {
    // The page itself says what is wrong.
  }
}

setTheme(document.documentElement.dataset.theme);
start();
