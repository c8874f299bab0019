/** A gateway that lies about the answers of a real node. */

import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";

export const LOCKED = { status: "failed", reason: "requirement_failed", detail: "locked", certified: true };
export const claim = (fields) => (data) => [200, JSON.stringify({ ...JSON.parse(data), ...fields })];
export const refuse = (status, code) => () => [status, JSON.stringify({ code })];

/**
 * Forwards all requests to `node`. `lies` maps a part of a request line to a function that changes the first response
 * to it, from the node's body to a status and a body. A redirect leads to a closed port.
 */
export async function startGateway(t, node, lies = {}) {
  const [requests, signed] = [[], new Set()];
  const closed = createServer();
  await once(closed.listen(0, "127.0.0.1"), "listening");
  const redirect = { Location: `http://127.0.0.1:${closed.address().port}` };
  const server = createServer(async (request, response) => {
    const { method, url } = request;
    const body = method === "POST" ? await buffer(request) : undefined;
    requests.push(method);
    if (body) signed.add(body.toString("hex"));
    const headers = { Accept: request.headers.accept, "Content-Type": "application/octet-stream" };
    const upstream = await fetch(node + url, { method, headers, body });
    const truth = Buffer.from(await upstream.arrayBuffer());
    const part = Object.keys(lies).find((part) => `${method} ${url}`.includes(part));
    const [status, data] = lies[part]?.(truth) ?? [upstream.status, truth];
    delete lies[part];
    response.writeHead(status, redirect).end(data);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  closed.close();
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}`, lies, requests, signed };
}
