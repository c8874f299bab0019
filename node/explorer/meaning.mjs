/** Puts the binary keys and values of assets namespaces and of companions into words, and marks private values. */

import { find, get, network } from "./api.js";
import { statusView } from "./asset-tables.mjs";
import { LOCAL, assetRoute, governance, instructionRoute } from "./assets-api.mjs";
import { data, el, plural, wholeTime } from "./dom.js";
import { accountLink, amountView, assetLink, instructionLink, instructionWords } from "./instructions.mjs";
import { PrivateValues } from "./private.mjs";
import { decode, formatUnits, ownerText } from "./records.mjs";

/**
 * @import {Asset} from "./assets-api.mjs"
 * @import {Account, Bytes, Fields} from "./records.mjs"
 * @import {Meaning} from "./provenance.js"
 */

/** The suffix of the companion namespace, for each policy that has one. */
const COMPANIONS = new Map([
  ["owned", ".owner"],
  ["assets", ".balance"],
]);

/** What it means that a record of this kind was deleted. */
const ABSENCES = new Map([
  ["status", "the account is active"],
  ["nominee", "there is no nominee"],
  ["allowance", "there is no allowance"],
]);

/** @type {(...parts: unknown[]) => HTMLElement} */
const words = (...parts) => el("span", { class: "meaning" }, parts);

/** Interprets records by the current policies. One instance serves one page, and reads each asset's definition once. */
export class Interpreter {
  #policies;
  /** @type {Parameters<typeof ownerText>[1]} Read only for a record that may name an owner. */
  #membership = { members: [], organisations: [] };
  #signal;
  /** @type {Map<string, Promise<Asset | null>>} */
  #assets = new Map();
  /** @type {Map<string, Promise<{version: {height: string}}>>} */
  #policyRecords = new Map();

  /**
   * @param {import("./assets-api.mjs").Governance} governance
   * @param {AbortSignal} signal
   */
  constructor(governance, signal) {
    /** The namespaces that have rules. */
    this.ruled = governance.ruled;
    this.privateValues = new PrivateValues(governance, signal);
    this.#policies = governance.policies;
    this.#signal = signal;
  }

  /**
   * @param {AbortSignal} signal
   * @returns {Promise<Interpreter>}
   */
  static async load(signal) {
    return new Interpreter(await governance(signal), signal);
  }

  /**
   * The policy that governs a namespace, either directly or because it is the companion of `base`.
   * @param {string} namespace
   * @returns {{policy: string, base: string, companion: string | null} | null}
   */
  ruleOf(namespace) {
    for (const [base, policy] of this.#policies) {
      const companion = COMPANIONS.has(policy) ? base + COMPANIONS.get(policy) : null;
      if (namespace === base || namespace === companion) return { policy, base, companion };
    }
    return null;
  }

  /**
   * Sets `meaning` on each entry or operation. The value of a `require` is that of its condition.
   * @param {{
   *   namespace?: string, key: Bytes, value?: Bytes | null, condition?: {value?: Bytes}, version?: {height: string},
   *   meaning?: Meaning,
   * }[]} items
   * @param {{namespace?: string, height?: string}} context For items that have no namespace or version of their own.
   * @returns {Promise<void>}
   */
  async explain(items, context = {}) {
    const explainOne = async (/** @type {typeof items[0]} */ item) => {
      const value = item.value ?? item.condition?.value ?? null;
      const namespace = item.namespace ?? context.namespace ?? "";
      const height = item.version?.height ?? context.height;
      const isHash = typeof value === "string" && /^sha256:[0-9a-f]{64}$/.test(value);
      const isValueKey = typeof item.key === "string" && !item.key.startsWith(".");
      if (isHash && isValueKey && (await this.privateValues.covers(namespace, height))) {
        item.meaning = { value: words("private value ", data(value)) };
        return;
      }
      const isOrdinary = await this.#predatesPolicy(namespace, height);
      item.meaning = isOrdinary ? {} : await this.#meaning(namespace, item.key, value);
    };
    await Promise.all(items.map(explainOne));
  }

  /**
   * A namespace may have held ordinary data before it got its policy. Such data can look like a payment, but is none.
   * @type {(namespace: string, height: string | undefined) => Promise<boolean>}
   */
  async #predatesPolicy(namespace, height) {
    const base = this.ruleOf(namespace)?.base;
    if (base === undefined || height === undefined) return false;
    const route = `/v1/state/quipu.system/policy%2F${base}?${LOCAL}`;
    const record = this.#policyRecords.get(base) ?? get(route, this.#signal);
    this.#policyRecords.set(base, record);
    return BigInt(height) <= BigInt((await record).version.height);
  }

  /** @type {(namespace: string, key: Bytes, value: Bytes | null) => Promise<Meaning>} */
  async #meaning(namespace, key, value) {
    if (namespace === "quipu.system") return typeof key === "string" ? this.#systemMeaning(key, value) : {};
    const rule = this.ruleOf(namespace);
    if (rule?.policy === "assets" || namespace === rule?.companion) this.#membership = await network();
    if (rule?.policy === "owned" && namespace === rule.companion) {
      const owner = value === null ? undefined : decode("owner", value)?.owner;
      return owner ? { value: words(data(ownerText(owner, this.#membership))) } : {};
    }
    if (rule?.policy !== "assets") return {};
    const name = decode(namespace === rule.base ? "instructionId" : "recordKey", key);
    if (name === null) return {};
    const fields = value === null ? null : decode(name.kind ?? "instruction", value);
    return {
      key: this.#keyWords(name),
      value: fields ? await this.#valueWords(rule.base, { ...name, ...fields }) : undefined,
      absence: ABSENCES.get(name.kind ?? ""),
      isGuardKey: name.kind === "definition" || name.kind === "issuer",
    };
  }

  /** @type {(key: string, value: Bytes | null) => Meaning} */
  #systemMeaning(key, value) {
    const [, kind, name] = key.match(/^(\w+)\/(.*)$/) ?? [];
    const powers = "freeze accounts and order transfers from them";
    if (kind === "policy") {
      const policy = ["write-once", "owned", "assets"].find((_, tag) => value === String.fromCharCode(tag));
      return policy ? { value: words(`policy ${policy}`), isGuardKey: true } : {};
    }
    if (kind === "controls" && value === "" && this.#policies.get(name) === "assets") {
      return { value: words(`issuers in ${name} may ${powers}`) };
    }
    const fields = ["request", "rules"].includes(kind) && value !== null && decode(kind, value);
    if (!fields) return {};
    const { namespace = name, rules } = fields;
    if (rules) {
      const list = [plural(rules.length, "rule"), " in ", data(namespace)];
      return { value: words(kind === "rules" ? list : ["request to set ", ...list, ", replacing any others"]), rules };
    }
    return { value: words("request to let issuers in ", data(namespace), ` ${powers}, for ever`) };
  }

  /** @type {(account: Account | undefined) => string} */
  #accountText(account) {
    if (account === undefined) return "";
    return ownerText(account.owner, this.#membership) + (account.label === null ? "" : `/${account.label}`);
  }

  /** @type {(name: Fields) => HTMLElement} */
  #keyWords({ kind, asset, account, owner, id, spender }) {
    const allowance = spender && ["allowance for ", data(ownerText(spender, this.#membership)), " on the "];
    const prefix = { allowance, openHold: "hold ", refunded: "refunds of ", status: "status of the " }[kind ?? ""];
    if (owner) return words(prefix, data(id), " of ", data(ownerText(owner, this.#membership)));
    if (account) return words(prefix, "account ", data(this.#accountText(account)), " in ", data(asset));
    return words(kind === "definition" ? "asset " : `${kind} of `, data(asset));
  }

  /** @type {(namespace: string, fields: Fields) => Promise<HTMLElement | undefined>} */
  async #refundedWords(namespace, { owner, id = "", units = "" }) {
    const name = owner ? ownerText(owner, this.#membership) : "";
    const payment = await this.#asset(instructionRoute({ namespace, owner: name, id }));
    if (payment === null) return undefined;
    const sum = [amountView(formatUnits(units, payment.decimals)), " ", assetLink(payment)];
    return words(sum, " refunded in total for the payment ", instructionLink(payment, name, id));
  }

  /** @type {(namespace: string, fields: Fields) => Promise<HTMLElement | undefined>} */
  async #valueWords(namespace, fields) {
    const { kind = "", asset = "", units = "", hold = "", deadline = "", cap, available, held, status } = fields;
    const name = { namespace, asset };
    const [account, from, to] = [fields.account, fields.from, fields.to].map((one) => this.#accountText(one));
    if (kind === "status") return words(accountLink(name, account), ": ", statusView(status));
    if (kind === "issuer" || kind === "nominee") return words(accountLink(name, account));
    if (kind === "refunded") return this.#refundedWords(namespace, fields);
    const definition = kind === "define" ? null : await this.#asset(assetRoute(name));
    const decimals = fields.decimals ?? definition?.decimals ?? null;
    const format = (/** @type {string | null | undefined} */ value) =>
      value && decimals !== null ? formatUnits(value, decimals) : null;
    if (kind === "balance") {
      const [free, reserved] = [format(available), format(held)];
      if (free === null || reserved === null) return undefined;
      return words(accountLink(name, account), ": ", amountView(free), " available, ", amountView(reserved), " held");
    }
    if (kind === "allowance") {
      const left = format(units);
      if (left === null) return undefined;
      return words(accountLink(name, account), ": ", amountView(left), " left until ", wholeTime(deadline));
    }
    // After a take-over, the current issuer does not tell which of the earlier transfers were issues.
    const issuer = definition && !definition.issuer_record ? definition.issuer : null;
    const figures = { units, amount: format(units), cap: format(cap), decimals, issuer };
    const { original } = fields;
    const owner = original?.owner && ownerText(original.owner, this.#membership);
    const refund = { original: original?.id, original_owner: owner };
    // As in the HTTP API, a draw is a transfer with a spender, who is the owner of its id.
    const [action, spender] = kind === "draw" ? ["transfer", fields.owner] : [kind, fields.spender];
    const parties = { account, from, to, spender: spender && ownerText(spender, this.#membership) };
    const terms = { kind: action, hold, deadline, status };
    return words(instructionWords({ ...name, ...figures, ...refund, ...parties, ...terms }));
  }

  /**
   * The route is that of an asset, or of an instruction, which also has its asset's name and decimal places.
   * @type {(route: string) => Promise<Asset | null>}
   */
  #asset(route) {
    const asset = this.#assets.get(route) ?? find(`${route}?${LOCAL}`, this.#signal);
    this.#assets.set(route, asset);
    return asset;
  }
}
