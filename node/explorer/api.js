/** Speaks to the node that serves this page. Leaves what is shown to the pages. */

/** What the node refused, and what it says about it. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail ?? problem.title ?? `The node responded with status ${status}.`);
    this.status = status;
    this.code = problem.code;
    this.hint = problem.hint;
    this.knownFrom = problem.known_from;
    this.inDoubt = problem.in_doubt;
  }
}

/** How far the clock of the node is ahead of this one, in ms. */
let ahead = 0;
export const now = () => Date.now() + ahead;

/** How long the node may send nothing before a request fails, in ms. */
const STALL = 20_000;

/**
 * The URL of a route. It is relative to the page, which a proxy may serve under a sub-path.
 * @param {string} path
 * @returns {string}
 */
export const url = (path) => `.${path}`;

/**
 * Moves a key into the query if a proxy could change it in the path, as it does `a//b`.
 * @param {string} path
 * @returns {string}
 */
function withExactKey(path) {
  const [, route, key, query] = path.match(/^(\/v1\/(?:state|history|owners)\/[^/?]+\/)([^?]+)\??(.*)$/) ?? [];
  const segments = key?.replace(/%2f/gi, "/").replace(/%2e/gi, ".");
  if (!key || !/^\/|\/\/|(^|\/)\.\.?(\/|$)/.test(segments) && !/%00/.test(key)) return path;
  return `${route}-?exact_key=${key}${query && `&${query}`}`;
}

async function ask(path, signal, accept) {
  signal?.throwIfAborted();
  const stalled = new AbortController();
  const abort = () => stalled.abort();
  let timer = setTimeout(abort, STALL);
  signal?.addEventListener("abort", abort);
  let response;
  const chunks = [];
  try {
    response = await fetch(url(withExactKey(path)), { signal: stalled.signal, headers: { Accept: accept } });
    const date = Date.parse(response.headers.get("Date"));
    if (Math.abs(date - now()) > 2000) ahead = date - Date.now();
    for (const reader = response.body.getReader(); ;) {
      clearTimeout(timer);
      timer = setTimeout(abort, STALL);
      const { done, value } = await reader.read();
      if (done) break;
      chunks.push(value);
    }
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Refused(0, { detail: "The node is not responding.", hint: "It may have stopped. This page will retry." });
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
  const body = new Response(new Blob(chunks));
  if (response.ok) return body;
  throw new Refused(response.status, await body.json().catch(() => ({})));
}

export async function get(path, signal) {
  return (await ask(path, signal, "application/json")).json().catch(() => {
    throw new Refused(0, { detail: "The node's response was truncated.", hint: "This page will retry." });
  });
}

export async function bytes(path, signal) {
  return new Uint8Array(await (await ask(path, signal, "application/octet-stream")).arrayBuffer());
}

/** Null where there is nothing of that name. That this node does not have it is an error: others may. */
export async function find(path, signal) {
  try {
    return await get(path, signal);
  } catch (error) {
    if (error instanceof Refused && (error.code === "not_found" || error.status === 400)) return null;
    throw error;
  }
}

let known;
/** Who takes part. It changes rarely, so it is asked for once for each page that is opened. */
export function network() {
  known ??= get("/v1/network").catch((error) => {
    known = undefined;
    throw error;
  });
  return known;
}

/** @type {ReturnType<typeof network> | undefined} */
let knownSummary;
/**
 * Like `network`, but without the members, which are most of a large membership.
 * @returns {ReturnType<typeof network>}
 */
export function networkSummary() {
  knownSummary ??= get("/v1/network?members=false").catch((error) => {
    knownSummary = undefined;
    // During a rolling upgrade, a proxy may pass the request to a node that refuses the parameter.
    if (error.status === 400) return network();
    throw error;
  });
  return knownSummary;
}
export const forget = () => (known = knownSummary = undefined);

/**
 * Calls `take(kind, data)` for what happens until `signal`; `state` hears whether there is a connection. It goes on
 * after the event with the id `last`: `HEIGHT` for a block, `HEIGHT.POSITION` for a transaction in it.
 */
export function watch(query, take, signal, state = () => {}, last = "") {
  const [height, position] = last.split(".");
  const from = last && { from: String(BigInt(height) + (position === undefined ? 1n : 0n)) };
  const isTold = (id) => position !== undefined && id.startsWith(`${height}.`) && Number(id.split(".")[1]) <= position;
  const source = new EventSource(url(`/v1/events?${new URLSearchParams({ ...query, ...from })}`));
  source.onopen = () => state(true);
  source.onerror = () => {
    state(false);
    // The browser tries again by itself unless the node has refused.
    if (source.readyState === EventSource.CLOSED && !signal.aborted) {
      const retry = setTimeout(() => watch(query, take, signal, state, last), 3000);
      signal.addEventListener("abort", () => clearTimeout(retry));
    }
  };
  for (const kind of ["block", "transaction"]) {
    source.addEventListener(kind, (event) => {
      if (isTold(event.lastEventId)) return;
      last = event.lastEventId;
      take(kind, JSON.parse(event.data));
    });
  }
  signal.addEventListener("abort", () => source.close());
}

/** A key or a prefix as it stands in a path: percent-encoded bytes. */
export function encoded(key) {
  return typeof key === "string" ? encodeURIComponent(key) : key.hex.replace(/../g, "%$&");
}

/** Browsers drop a part of a path that is `.` or `..`, also where it is percent-encoded. */
export const isDropped = (key) => /^(\.|%2e){1,2}$/i.test(key);

/** What a key, as `encoded` gives it, holds; null where that is nothing. */
export async function value(namespace, key, signal) {
  if (!isDropped(key)) return find(`/v1/state/${namespace}/${key}`, signal);
  // Of all keys that begin so, it is the first.
  const { entries } = await get(`/v1/state/${namespace}?limit=1&prefix=${key}`, signal);
  return entries.find((entry) => entry.key === decodeURIComponent(key)) ?? null;
}

export const to = {
  block: (height) => `#/block/${height}`,
  transaction: (id) => `#/transaction/${id}`,
  key: (namespace, key) => `#/key/${namespace}/${encoded(key)}`,
  member: (key) => `#/member/${key}`,
};
