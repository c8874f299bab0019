/**
 * Runs the steps of scenarios with the TypeScript client: `node runner.mjs NETWORK_DIR`.
 *
 * Each line of the input is one step in JSON, and gets one line with its result or its error. The key of the member
 * NAME is `NAME.key` in the working directory. The runner only translates; the expected values are in the scenarios.
 */

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";

import * as quipu from "../../clients/typescript/dist/index.js";

/** @typedef {Record<string, any>} Json */

/**
 * The field of an instruction that is the first argument of its method, if that is not `amount`.
 * @type {Record<string, string>}
 */
const SUBJECTS = {
  open: "account",
  post: "hold",
  void: "hold",
  refund: "original",
  freeze: "account",
  unfreeze: "account",
  close: "account",
  "set-issuer": "account",
  "accept-issuer": "account",
  revoke: "spender",
};
/**
 * The options of `Asset` for the fields of an instruction that have another name.
 * @type {Record<string, string>}
 */
const OPTIONS = { from: "payer", to: "payee", id_scope: "idScope", debits_only: "debitsOnly" };
/** The client has no default id for these, while `quipu tx apply` chooses a random one. */
const NEED_AN_ID = ["issue", "transfer", "hold", "refund", "force-transfer", "allow", "draw"];

/** @type {Map<string, any>} */
const instances = new Map();

/**
 * @template T
 * @param {string[]} names
 * @param {() => Promise<T>} create
 * @returns {Promise<T>}
 */
async function cached(names, create) {
  const key = JSON.stringify(names);
  if (!instances.has(key)) instances.set(key, await create());
  return instances.get(key);
}

/** @param {Json} step */
function clientOf(step) {
  const [folder, gateway] = process.argv.slice(2);
  return cached([step.as], async () => {
    const key = quipu.readKey(readFileSync(`${step.as}.key`, "utf8"));
    if (gateway === undefined) return quipu.Client.fromFolder(String(folder), { key });
    const token = readFileSync(`${step.as}.token`, "utf8");
    return new quipu.Client(gateway, { key, token, genesis: readFileSync("genesis.toml", "utf8") });
  });
}

/** @param {Json} step */
function shardsOf(step) {
  return cached([step.as, step.namespace], async () => new quipu.Shards(await clientOf(step), step.namespace));
}

/** @param {Json} step */
function assetOf(step) {
  const { namespace, asset } = step;
  return cached([step.as, namespace, asset], async () => new quipu.Asset(await clientOf(step), namespace, asset));
}

/**
 * @param {Json} step
 * @param {string[]} names
 * @returns {Json}
 */
function given(step, ...names) {
  return Object.fromEntries(Object.entries(step).filter(([name, value]) => names.includes(name) && value !== null));
}

/**
 * @template T
 * @param {AsyncIterable<T> | Iterable<T>} items
 * @returns {Promise<T[]>}
 */
async function take(items, count = Infinity) {
  /** @type {T[]} */
  const taken = [];
  if (count === 0) return taken;
  for await (const item of items) {
    if (taken.push(item) === count) break;
  }
  return taken;
}

/**
 * @param {Json} fields
 * @returns {quipu.Condition}
 */
function conditionOf(fields) {
  if ("version" in fields) {
    const [height, position] = fields.version.split(".");
    return { version: { height, position } };
  }
  if ("value" in fields) return { value: fields.value };
  return fields.absent ? "absent" : "present";
}

/** @param {Json} fields */
function operationOf(fields) {
  if (fields.op === "put") return quipu.put(fields.key, fields.value, fields.namespace);
  if (fields.op === "delete") return quipu.remove(fields.key, fields.namespace);
  return quipu.require(fields.key, conditionOf(fields), fields.namespace);
}

/** @param {Json} step */
async function apply(step) {
  const { namespace } = step;
  const operations = step.operations.map((/** @type {Json} */ fields) => operationOf({ namespace, ...fields }));
  if (step.sharded) await (await shardsOf(step)).apply(operations);
  else await (await clientOf(step)).submit(operations);
  return {};
}

/** @param {Json} step */
async function* writesOf(step) {
  const { from, namespace, prefix } = step;
  const start = Buffer.from(prefix);
  for await (const event of (await clientOf(step)).watch({ from, namespace, prefix, status: "applied" })) {
    for (const operation of event.kind === "transaction" ? event.data.operations : []) {
      if (operation.kind === "require" || operation.namespace !== namespace) continue;
      if (!start.equals(Buffer.from(operation.key).subarray(0, start.length))) continue;
      yield [operation.key, operation.kind === "put" ? operation.value : null];
    }
  }
}

/** @type {Record<string, (step: Json) => Promise<Json>>} */
const STEPS = {
  apply,

  private_put: (step) => apply({ ...step, operations: [{ op: "put", key: step.key, value: step.value }] }),

  async get(step) {
    const entry = step.sharded
      ? await (await shardsOf(step)).get(step.key, given(step, "at"))
      : await (await clientOf(step)).get(step.key, given(step, "at", "namespace"));
    return { value: entry && entry.value, version: entry && `${entry.version.height}.${entry.version.position}` };
  },

  async scan(step) {
    const entries = step.sharded
      ? (await shardsOf(step)).scan(step.prefix, given(step, "at", "reverse"))
      : (await clientOf(step)).scan(step.prefix, given(step, "at", "reverse", "namespace"));
    return { entries: (await take(entries)).map(({ key, value }) => [key, value]) };
  },

  async history(step) {
    const period = given(step, "since", "until");
    const changes = step.sharded
      ? (await (await shardsOf(step)).history(step.key, period)).filter(({ moved }) => !moved)
      : await take((await clientOf(step)).history(step.key, step.namespace, period));
    return { values: changes.map(({ value }) => value), times: changes.map(({ time }) => time ?? null) };
  },

  watch: async (step) => ({ writes: await take(writesOf(step), Number(step.count)) }),

  async instruct(step) {
    const { op, asset, namespace = step.namespace, withdraw, ...fields } = step.instruction;
    if (NEED_AN_ID.includes(op)) fields.id ??= randomUUID();
    if ("decimals" in fields) fields.decimals = Number(fields.decimals);
    if ("deadline" in fields) fields.deadline = new Date(fields.deadline);
    for (const name of ["amount", "cap"].filter((name) => name in fields)) fields[name] = String(fields[name]);
    if (withdraw) fields.account = null;
    const { [SUBJECTS[op] ?? "amount"]: subject, ...others } = fields;
    const renamed = Object.entries(others).map(([name, value]) => [OPTIONS[name] ?? name, value]);
    const options = { ...Object.fromEntries(renamed), ...given(step, "memo") };
    /** @type {Json} */
    const methods = await assetOf({ ...step, namespace, asset });
    const method = op.replace(/-(.)/, (/** @type {string} */ dashed) => dashed.slice(1).toUpperCase());
    const { repeated } = await (op === "define" ? methods.define(options) : methods[method](subject, options));
    return { repeated };
  },

  async balance(step) {
    const record = await (await assetOf(step)).balance(step.account, given(step, "at"));
    return { available: record?.available ?? null, held: record?.held ?? null, status: record?.status ?? null };
  },

  async statement(step) {
    const postings = await take((await assetOf(step)).statement(step.account, given(step, "since", "until")));
    return { postings: postings.map(({ kind, amount }) => [kind, amount]) };
  },

  async payments(step) {
    const found = await take((await assetOf(step)).payments(given(step, "payee", "from")), Number(step.count));
    return { ids: found.map(({ payment }) => payment.id) };
  },
};

/** @param {Error} error */
function codeOf(error) {
  if (error instanceof quipu.Failed) return error.detail ?? error.result.reason;
  if (error instanceof quipu.Refused) return error.code;
  if (error instanceof quipu.UnknownRecord) return error.detail;
  // A broken connection is a `TypeError` too, but one with a cause.
  const isArgument = error instanceof RangeError || (error instanceof TypeError && error.cause === undefined);
  return isArgument ? "invalid_request" : error.name;
}

/** @param {Json} step */
async function outcomeOf(step) {
  const run = STEPS[step.do];
  if (!run) return { error: "unsupported", message: `the TypeScript client has no call for ${step.do}` };
  try {
    return { result: await run(step) };
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    return { error: codeOf(error), message: error.message };
  }
}

/** @type {string[]} */
const warnings = [];
globalThis.console.warn = (/** @type {unknown} */ text) => warnings.push(String(text));
for await (const line of createInterface({ input: process.stdin })) {
  const step = JSON.parse(line, (_, value) => (typeof value?.hex === "string" ? quipu.fromHex(value.hex) : value));
  const outcome = { ...(await outcomeOf(step)), warnings: warnings.splice(0) };
  const json = JSON.stringify(outcome, (_, data) => (data instanceof Uint8Array ? { hex: quipu.toHex(data) } : data));
  process.stdout.write(`${json}\n`);
}
