/** A throw-away ledger for tests in Node.js: real nodes in a temporary folder, set up with the `quipu` command. */

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";

import { checkedOptions } from "./arguments.js";
import { CLIENT_OPTIONS, Client, type Options } from "./client.js";
import { readFolder } from "./folder.js";
import { generateKey, publicKey, readKey, writeKey } from "./keys.js";

/** This shell owns the network. It cleans up at the end of its input, so also if the test is killed. */
const SUPERVISOR = `
trap : HUP INT PIPE TERM
quipu=$0 root=$1; shift
"$quipu" network up --detach "$@" </dev/null >"$root/up.log" 2>&1
echo $?
exec >/dev/null
read -r line
"$quipu" network down
rm -rf "$root"
`;

export interface Member {
  roles?: string[];
  /** Created if it is new. The default is "development". */
  organisation?: string;
}

export interface Namespace {
  /** Grants such as "role:clerk". The default is "everyone". */
  writers?: string[];
  policy?: "write-once" | "owned" | "assets";
  controls?: boolean;
}

export interface LedgerOptions {
  members?: string[] | Record<string, Member>;
  namespaces?: string[] | Record<string, Namespace>;
  /** For each namespace, the path of a rule file, or its text. */
  rules?: Record<string, string | URL>;
  nodes?: number;
  shards?: number;
  /** The folder of `quipu` and `quipu-node`, if they are not on the PATH. */
  programs?: string;
}

/** The `quipu` command is missing, or has failed. The message has its output. */
export class CommandFailed extends Error {
  override name = "CommandFailed";
}

export class Ledger {
  /** For `Client.fromFolder` and `quipu --network`. */
  readonly folder: string;
  readonly urls: string[] = [];
  readonly #root = mkdtempSync(resolve(tmpdir(), "quipu-test-"));
  readonly #program: string;
  readonly #environment: Record<string, string | undefined>;
  readonly #keyFiles = new Map<string, string>();
  readonly #supervisor: ChildProcess;
  readonly #ended: Promise<unknown>;

  private constructor(program: string, { nodes = 1, shards }: LedgerOptions) {
    [this.#program, this.folder] = [program, join(this.#root, "net")];
    this.#keyFiles.set("client", join(this.folder, "client.key"));
    this.#environment = {
      // The caller's variables may name a real network and its keys.
      ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^QUIPU_(?!NODE_BIN$)/.test(name))),
      QUIPU_NETWORK: this.folder,
      XDG_CACHE_HOME: join(this.#root, "cache"),
      PATH: `${process.env.PATH ?? "/bin"}:/bin:/usr/bin`, // for `rm`
    };
    const size = [`--nodes=${nodes}`, ...(shards === undefined ? [] : [`--shards=${shards}`])];
    this.#supervisor = spawn("/bin/sh", ["-c", SUPERVISOR, program, this.#root, ...size], {
      stdio: ["pipe", "pipe", "ignore"],
      env: this.#environment,
      detached: true, // it must survive a kill of the test's process group
    });
    this.#ended = once(this.#supervisor, "exit");
    this.#supervisor.unref();
  }

  /** Starts a development network, which lasts until `close` or the end of the process. */
  static async start(options: LedgerOptions = {}): Promise<Ledger> {
    checkFields(options, ["members", "namespaces", "rules", "nodes", "shards", "programs"], "the options");
    const { client = {}, ...members } = byName<Member>(options.members ?? [], ["roles", "organisation"], "members");
    if (Object.keys(client).length > 0) {
      throw new RangeError("the member 'client' always exists, and takes no settings; choose another name");
    }
    const namespaces = byName<Namespace>(options.namespaces ?? [], ["writers", "policy", "controls"], "namespaces");
    if (!isRecord(options.rules ?? {})) {
      throw new TypeError('rules must map namespaces to rule files, such as { orders: "orders.toml" }');
    }
    const ledger = new Ledger(findProgram(options.programs), options);
    try {
      if ((await text(ledger.#supervisor.stdout!)) !== "0\n") {
        const output = readFileSync(join(ledger.#root, "up.log"), "utf8").trim();
        throw new CommandFailed(`\`quipu network up\` failed: ${output}`);
      }
      await ledger.#addMembers(members);
      await ledger.#addNamespaces({ default: {}, ...namespaces }, options.rules ?? {});
      ledger.urls.push(...readFolder(ledger.folder, {})[0]);
      // After a linearizable read, a node knows the new members.
      for (const url of ledger.urls) await new Client(url).ask("/v1/state/default", { limit: "1" });
      return ledger;
    } catch (error) {
      await ledger.close();
      throw error;
    }
  }

  /** A new client that signs as `member`. The options are those of `Client.fromFolder`. */
  client(member = "client", options: Options = {}, ...surplus: never[]): Client {
    options = checkedOptions("Ledger.client", CLIENT_OPTIONS, options, ...surplus);
    const key = readKey(readFileSync(this.keyFile(member), "utf8"));
    return new Client(...readFolder(this.folder, { key, ...options }));
  }

  keyFile(member: string): string {
    this.#checkOpen();
    const file = this.#keyFiles.get(member);
    if (file) return file;
    throw new RangeError(`the test ledger has no member '${member}', only ${[...this.#keyFiles.keys()].join(", ")}`);
  }

  /** Runs `quipu` on this ledger, and resolves to its standard output: `run("member", "revoke", "ann")`. */
  run(...words: string[]): Promise<string> {
    return new Promise((done, fail) => {
      this.#checkOpen();
      execFile(this.#program, words, { env: this.#environment, maxBuffer: Infinity }, (error, out, err) => {
        if (!error) done(out);
        else fail(new CommandFailed(`\`quipu ${words.join(" ")}\` failed: ${(out + err).trim() || error.message}`));
      }).stdin?.end();
    });
  }

  /** Stops the nodes and deletes the folder. It can be called again. */
  async close(): Promise<void> {
    this.#supervisor.ref();
    this.#supervisor.stdin!.destroy();
    await this.#ended;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #checkOpen(): void {
    if (this.#supervisor.stdin!.destroyed) throw new Error("the test ledger is closed");
  }

  async #addMembers(members: Record<string, Member>): Promise<void> {
    const organisations = new Set(["development"]);
    for (const [index, [name, { roles = [], organisation = "development" }]] of Object.entries(members).entries()) {
      if (!organisations.has(organisation)) {
        organisations.add(organisation);
        const [file, administrator] = [join(this.#root, `organisation${index}.toml`), publicKey(generateKey())];
        await this.run("genesis", "organisation", "--administrator", administrator, "--out", file, "--", organisation);
        await this.run("organisation", "add", file);
      }
      const keyFile = join(this.#root, `member${index}.key`);
      writeFileSync(keyFile, writeKey(generateKey()), { mode: 0o600 });
      this.#keyFiles.set(name, keyFile);
      const flags = names(roles, "roles").map((role) => `--role=${role}`);
      await this.run("member", "add", `--organisation=${organisation}`, ...flags, "--", name, keyFile);
    }
  }

  async #addNamespaces(namespaces: Record<string, Namespace>, rules: Record<string, string | URL>): Promise<void> {
    for (const [name, { writers = ["everyone"], policy, controls }] of Object.entries(namespaces)) {
      const grants = names(writers, "writers").join(",") || "nobody";
      const flags = [...(policy ? [`--policy=${policy}`] : []), ...(controls ? ["--controls"] : [])];
      if (name !== "default") await this.run("namespace", "add", `--writers=${grants}`, ...flags, "--", name);
      else if (flags.length) throw new RangeError("the namespace 'default' takes no policy here; choose another name");
      else if (grants !== "role:writer") await this.run("namespace", "set-writers", name, `--writers=${grants}`);
    }
    for (const [name, source] of Object.entries(rules)) {
      let file = typeof source === "string" ? source : fileURLToPath(source);
      if (typeof source === "string" && source.includes("=") && !existsSync(source)) {
        file = join(this.#root, "rules.toml");
        writeFileSync(file, source);
      }
      await this.run("rules", "set", `--namespace=${name}`, "--", file);
    }
  }
}

function findProgram(programs: string | undefined): string {
  const folders = programs === undefined ? (process.env.PATH ?? "").split(delimiter) : [programs];
  const isProgram = (path: string) => existsSync(path) && statSync(path).isFile();
  const found = folders.map((folder) => resolve(folder, "quipu")).find(isProgram);
  if (found) return found;
  const where = programs === undefined ? "on the PATH" : `in ${programs}`;
  throw new CommandFailed(`the program quipu is not ${where}; install Quipu, or pass its folder as { programs }`);
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return Object.prototype.toString.call(value) === "[object Object]";
}

function names(given: unknown, what: string): string[] {
  if (Array.isArray(given) && given.every((name) => typeof name === "string")) return given;
  throw new TypeError(`${what} must be a list of strings, not ${JSON.stringify(given)}`);
}

function checkFields(settings: unknown, fields: string[], what: string): void {
  if (isRecord(settings) && Object.keys(settings).every((field) => fields.includes(field))) return;
  throw new TypeError(`${what} must be an object with any of ${fields.join(", ")}, not ${JSON.stringify(settings)}`);
}

/** Maps each name to its settings, which may have only these `fields`. */
function byName<T>(given: string[] | Record<string, T>, fields: string[], what: string): Record<string, Partial<T>> {
  if (!isRecord(given)) return Object.fromEntries(names(given, what).map((name) => [name, {}]));
  for (const [name, settings] of Object.entries(given)) checkFields(settings, fields, `${what}.${name}`);
  return given;
}
