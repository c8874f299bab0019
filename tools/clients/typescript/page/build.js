/** Builds the template that `quipu receipt page` fills in. `npm run page` writes it, and a test compares it. */

import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

import { buildSync } from "esbuild";

const PACKAGE = new URL("..", import.meta.url);
export const TEMPLATE = new URL("../../src/commands/audit/receipt/page.html", PACKAGE);

/** The name of the package in the path of a file. */
const LIBRARY = /(?<=^node_modules\/)(?:@[^/]+\/)?[^/]+/;

/** @param {string} path */
const read = (path) => readFileSync(new URL(path, PACKAGE), "utf8");

/** @param {string} text */
const hashSource = (text) => `'sha256-${createHash("sha256").update(text).digest("base64")}'`;

/**
 * The page is ASCII, so that its hashes stay right if a web server declares another character set.
 *
 * @param {string} text
 * @param {(hex: string) => string} escape Writes a UTF-16 code unit, given as four digits.
 */
const inAscii = (text, escape) =>
  text.replace(/[\u0080-\uffff]/g, (unit) => escape(unit.charCodeAt(0).toString(16).padStart(4, "0")));

/** The page's script, after the licence of each library in it. */
function bundle() {
  const { outputFiles, metafile } = buildSync({
    absWorkingDir: fileURLToPath(PACKAGE),
    entryPoints: ["page/main.ts"],
    bundle: true,
    target: "es2022",
    // Names stay. Short ones would change with every edit of an imported file, even of a part that the page omits.
    minifyWhitespace: true,
    minifySyntax: true,
    lineLimit: 500,
    preserveSymlinks: true,
    metafile: true,
    write: false,
  });
  const libraries = Object.keys(metafile.inputs).flatMap((path) => LIBRARY.exec(path) ?? []);
  const licences = [...new Set(libraries)]
    .sort()
    .map((name) => `/*! This file contains ${name}.\n\n${read(`node_modules/${name}/LICENSE`).trim()}\n*/\n`);
  // A browser reads every line end as \n before it hashes the script.
  const script = `\n${licences.join("")}${outputFiles[0].text}`.replaceAll("\r", "");
  if (/<!--|<\/?script/i.test(script)) throw new Error("the script has text that would change where its element ends");
  return script;
}

export function build() {
  const style = inAscii(`\n${read("page/page.css")}`, (hex) => `\\00${hex}`);
  const script = inAscii(bundle(), (hex) => `\\u${hex}`);
  const policy = [
    "default-src 'none'",
    `script-src ${hashSource(script)}`,
    `style-src ${hashSource(style)}`,
    "base-uri 'none'",
    "form-action 'none'",
    "require-trusted-types-for 'script'",
  ];
  /** @type {Record<string, string>} */
  const parts = { POLICY: policy.join("; "), STYLE: style, SCRIPT: script };
  const markup = inAscii(read("page/page.html"), (hex) => `&#x${hex};`);
  return markup.replace(/@(POLICY|STYLE|SCRIPT)@/g, (_, name) => parts[name]);
}

if (process.argv[1] === fileURLToPath(import.meta.url)) writeFileSync(TEMPLATE, build());
