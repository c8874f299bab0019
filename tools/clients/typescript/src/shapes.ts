/** Tells a node's responses from those of proxies and other servers, so that an error can name what answered. */

/** A response is complete, but not of the form that nodes send. */
export class BadResponse extends Error {
  override name = "BadResponse";
}

/** The answer is from a node of the network `found`, which is not the client's. */
export class OtherNetwork extends BadResponse {
  readonly found: string;

  constructor(node: string, found: string) {
    super(`${node} belongs to another network, '${found}'; check the URL`);
    this.found = found;
  }
}

/** A test for a value, a list with the shape of its items, or an object with those of its fields. */
type Shape = ((value: unknown) => boolean) | [Shape] | { [field: string]: Shape };

const text = (value: unknown) => typeof value === "string";
const data = (value: unknown) => text(value) || value instanceof Uint8Array;
const flag = (value: unknown) => typeof value === "boolean";
const matching = (pattern: RegExp) => (value: unknown) => text(value) && pattern.test(value);
const number = matching(/^\d{1,20}$/);
const page = { height: number, next: (value: unknown) => value === null || text(value) };

/** The fields that the client relies on, by route. The first match counts. */
const SHAPES: [RegExp, Shape][] = [
  [/^POST \/v1\/transactions$/, { id: text, status: matching(/^(applied|failed|pending)$/) }],
  [/^POST \/v1\/rules\/try$/, { reads: [{ namespace: text, key: data, present: flag }] }],
  [/^GET \/v1\/transactions\/[^/]+$/, { id: text, status: text }],
  [/^GET \/v1\/network$/, { network: matching(/^[0-9a-f]{64}$/) }],
  [/^GET \/v1\/rules\//, { rules: [{ name: text, check: text }] }],
  [/^GET \/v1\/blocks$/, { blocks: [{ time: number }] }],
  [/^GET \/v1\/(state\/[^/]+|shards\/[^/]+\/keys)$/, { ...page, entries: [{ key: data }] }],
  [/^GET \/v1\/state\//, { value: data }],
  [/^GET \/v1\/history\//, { ...page, entries: [{ version: { height: number } }] }],
  [/^GET \/v1\/governance$/, { level: number, policies: [{ namespace: text, policy: text }] }],
  [/^GET \/v1\/(assets|instructions|intents|owners|shards)\//, { height: number }],
];

/** The places in `value` that do not have their shape. */
function* misfits(value: unknown, shape: Shape, place: string): Generator<string> {
  if (typeof shape === "function") {
    if (!shape(value)) yield place;
  } else if (!Array.isArray(shape)) {
    const fields = Object(value) as Record<string, unknown>;
    for (const [name, inner] of Object.entries(shape)) yield* misfits(fields[name], inner, `${place}.${name}`);
  } else if (Array.isArray(value)) {
    for (const [index, item] of value.entries()) yield* misfits(item, shape[0], `${place}[${index}]`);
  } else yield place;
}

/** Returns `answer` if it fits `route`, which is a method and a path. */
export function checkShape(answer: unknown, route: string, url: string): unknown {
  const [field] = misfits(answer, SHAPES.find(([pattern]) => pattern.test(route))?.[1] ?? {}, "");
  if (field === undefined) return answer;
  const advice = "check that the URL is that of a Quipu node, and any proxy";
  throw new BadResponse(`the answer from ${url} is malformed: ${field.slice(1)} is missing or invalid; ${advice}`);
}

/** Closes the response and throws, if it has another content type than an event stream. */
export async function checkEventStream(response: Response): Promise<void> {
  if (response.headers.get("Content-Type")?.toLowerCase().startsWith("text/event-stream") ?? true) return;
  await response.body?.cancel();
  const found = describeForeign(response);
  throw new BadResponse(`the answer from ${response.url} is not a Quipu node's event stream: ${found}`);
}

function redirectOf(response: Response): string {
  const target = response.headers.get("Location") ?? (response.redirected && response.url);
  return target ? `; redirected to ${JSON.stringify(target.replace(/\?.*/, "").slice(0, 200))}` : "";
}

/** The end of an error message about a response that no node would send. */
export function describeForeign(response: Response): string {
  const kind = JSON.stringify(response.headers.get("Content-Type"));
  return `status ${response.status}, content type ${kind}${redirectOf(response)}; check the URL and any proxy`;
}

/** The texts in the body of an error response. A body without a code is not from a node, and is described as that. */
export function problemOf(body: object, node: string, response: Response): Record<string, string> {
  const problem: Record<string, string> = Object.fromEntries(Object.entries(body).filter(([, value]) => text(value)));
  if (problem.code === undefined) {
    const said = problem.detail ?? problem.title ?? problem.message ?? response.statusText;
    problem.detail = `${node} answered with status ${response.status}, ${JSON.stringify(said.slice(0, 200))}`;
    problem.hint ??= "this is no error of a Quipu node; check the URL and any proxy";
  }
  if (problem.detail !== undefined) problem.detail += redirectOf(response);
  return problem;
}
