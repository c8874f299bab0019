/** HTTP for the client: node URLs, errors that name their cause, and time-outs that measure lack of progress. */

/** The longest accepted response or event, in bytes. Nodes send less. */
const LONGEST_ANSWER = 2 ** 26;
const DNS_ERRORS = ["ENOTFOUND", "EAI_AGAIN", "EAI_FAIL", "EAI_NODATA"];

/** Checks the URL of a node, and returns it without trailing slashes. In a browser, it may be a relative path. */
export function baseUrl(node: string): string {
  const isRelative = globalThis.location !== undefined && /^($|[./])/.test(node);
  const isAbsolute = /^https?:\/\/[^/@]+(\/|$)/i.test(node) && URL.canParse(node);
  if (typeof node !== "string" || !(isRelative || isAbsolute) || /[\s?#]/.test(node)) {
    const examples = "http://127.0.0.1:27500, http://[::1]:27500 or https://example.org/quipu";
    throw new TypeError(`'${node}' is not the URL of a node; write it like ${examples}`);
  }
  return node.replace(/\/+$/, "");
}

/** In a VM context, such as a test of Jest, the errors of `fetch` are no instances of the context's own classes. */
function inThisContext(error: unknown): unknown {
  const { name, message, cause } = Object(error) as Error;
  return name === "TypeError" && !(error instanceof TypeError) ? new TypeError(message, { cause }) : error;
}

/** The system's error code for a failed `fetch`. Node.js has one, browsers do not. */
function reasonOf(error: unknown): string {
  return ((error as Error).cause as { code?: string } | undefined)?.code ?? "";
}

/** Whether `fetch` failed because of a certificate. */
export function isUntrusted(error: unknown): boolean {
  return /CERT|UNABLE_TO_VERIFY/.test(reasonOf(error));
}

/** Whether the server ended the TLS session with an alert. A dishonest one can do so after it has read the request. */
export function isTlsAlert(error: unknown): boolean {
  return /_ALERT_/.test(reasonOf(error));
}

/** The cause of a failed `fetch`, with advice if that may be the caller's environment. */
function explain(error: TypeError): string {
  const reason = reasonOf(error) || ((error.cause as Error | undefined)?.message ?? error.message);
  // `fetch` turns status 407 into an error without a text.
  if (reason === "") return "fetch gave no cause, as it does if a proxy demands authentication (status 407)";
  if (/ALERT.*CERT/.test(reason)) return `${reason}; the server demands a valid client certificate`;
  if (isUntrusted(error)) {
    return `${reason}; check the certificate's names and dates, and name its issuer's file in NODE_EXTRA_CA_CERTS`;
  }
  if (reason.startsWith("ERR_SSL_")) return `${reason}; the TLS handshake failed: if the port has no TLS, use http://`;
  if (reason.startsWith("HPE_")) return `${reason}; the answer is not HTTP: check the port, or use https://`;
  if (error.cause === undefined) return `${reason}; a browser's console shows the cause, such as CORS or a certificate`;
  return reason;
}

/** A suffix for an error message if the environment names a proxy. Its value may have a password. */
function proxyNote(node: string): string {
  const variables = (globalThis as { process?: { env?: Record<string, string | undefined> } }).process?.env ?? {};
  const name = `${node.split(":")[0]}_proxy`;
  const set = [name.toLowerCase(), name.toUpperCase()].find((spelling) => variables[spelling]);
  return set ? `; ${set} is set, but by default Node.js uses no proxy` : "";
}

/** Whether `fetch` failed before it had a connection. An `AggregateError` has one error for each address of a name. */
export function neverConnected(error: unknown): boolean {
  const cause = (error as Error).cause as { name?: string; syscall?: string } | undefined;
  const codes = [...DNS_ERRORS, "ECONNREFUSED", "UND_ERR_CONNECT_TIMEOUT"];
  return cause?.name === "AggregateError" || cause?.syscall === "connect" || codes.includes(reasonOf(error));
}

/**
 * Options that keep `fetch` from repeating a request after status 421. If that second attempt found the port closed,
 * `neverConnected` would be wrong. It is never true in a browser, which cannot stream a request over HTTP/1.1.
 */
export function unrepeatable(body: Uint8Array): object {
  const isNodeJs = (globalThis as { process?: { versions?: { node?: string } } }).process?.versions?.node;
  return isNodeJs ? { body: new Blob([body as Uint8Array<ArrayBuffer>]).stream(), duplex: "half" } : {};
}

async function within<T>(url: string, timeoutMs: number, work: Promise<T>): Promise<T> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const stalled = new Promise<never>((_, reject) => {
    const fail = () => reject(new DOMException(`the node sent nothing for ${timeoutMs} ms: ${url}`, "TimeoutError"));
    timer = setTimeout(fail, timeoutMs);
  });
  try {
    return await Promise.race([work, stalled]);
  } finally {
    clearTimeout(timer);
  }
}

/** Like `fetch`, but waits at most `timeoutMs` for the response headers, and names the node in its errors. */
export async function request(node: string, path: string, init: RequestInit, timeoutMs: number): Promise<Response> {
  const controller = new AbortController();
  const signal = init.signal ? AbortSignal.any([init.signal, controller.signal]) : controller.signal;
  try {
    return await within(node, timeoutMs, fetch(node + path, { ...init, signal }));
  } catch (thrown) {
    const error = inThisContext(thrown);
    controller.abort();
    if (error instanceof TypeError) {
      const reason = reasonOf(error);
      error.message = DNS_ERRORS.includes(reason)
        ? `the DNS lookup of ${new URL(node).hostname} failed (${reason}); check the name and the resolver`
        : `no response from ${node}: ${explain(error)}`;
      if (neverConnected(error)) error.message += proxyNote(node);
    }
    throw error;
  }
}

/** The body of a response. Only the time spent waiting for a chunk counts, so a slow link or consumer is no error. */
async function* chunksOf(response: Response, timeoutMs: number): AsyncGenerator<Uint8Array> {
  // Not every browser can iterate over a stream.
  const reader = response.body?.getReader();
  if (reader === undefined) return;
  try {
    for (;;) {
      const { done, value } = await within(response.url, timeoutMs, reader.read());
      if (done) return;
      yield value;
    }
  } catch (thrown) {
    const error = inThisContext(thrown);
    if (error instanceof TypeError) error.message = `the answer from ${response.url} is cut off: ${explain(error)}`;
    throw error;
  } finally {
    await reader.cancel();
  }
}

/** Reads the whole body. `fetch` reports a body that is shorter than its Content-Length, but no other truncation. */
export async function readWhole(response: Response, timeoutMs: number): Promise<Uint8Array> {
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  let length = 0;
  for await (const chunk of chunksOf(response, timeoutMs)) {
    length += chunk.length;
    if (length > LONGEST_ANSWER) throw new Error(`the answer is longer than ${LONGEST_ANSWER} bytes`);
    chunks.push(chunk as Uint8Array<ArrayBuffer>);
  }
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/** The fields of each complete server-sent event. An event without data only advances the resume position. */
export async function* readEvents(response: Response, timeoutMs: number): AsyncGenerator<Record<string, string>> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of chunksOf(response, timeoutMs)) {
    const events = (rest + decoder.decode(chunk, { stream: true })).split(/\r?\n\r?\n/);
    rest = events.pop() ?? "";
    if (rest.length > LONGEST_ANSWER) throw new Error(`an event is longer than ${LONGEST_ANSWER} bytes`);
    for (const event of events) {
      // The flag `s` lets the dot match U+2028 and U+2029, which a value may contain and which end no line here.
      const lines = event.split(/\r?\n/).map((line) => line.match(/^(\w+): ?(.*)$/s));
      yield Object.fromEntries(lines.flatMap((found) => (found ? [[found[1], found[2]]] : [])));
    }
  }
}
