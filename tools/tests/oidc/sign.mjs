// Signs JWTs for the gateway's tests with Node.js alone: `node sign.mjs ISSUER CASES` prints `[keys, tokens]`.

import { constants, createHmac, createPublicKey, generateKeyPairSync, sign } from "node:crypto";

/**
 * How a token differs from a valid one. A field that is set to null is left out.
 * @typedef {object} Case
 * @property {string} [alg] The algorithm that signs it, whatever the header says.
 * @property {number} [bits] The size of an RSA key.
 * @property {object} [header]
 * @property {object} [claims]
 * @property {object} [jwk] Fields of the published key.
 * @property {boolean} [tamper] Whether a claim is added after signing.
 */

const [issuer, cases] = process.argv.slice(2);
/** @type {Record<number, import("node:crypto").KeyPairKeyObjectResult>} */
const rsaKeys = {};

/** @param {object} part */
function encode(part) {
  return Buffer.from(JSON.stringify(part, (_, value) => value ?? undefined)).toString("base64url");
}

/**
 * @param {string} alg
 * @param {number} bits
 */
function keyPair(alg, bits) {
  if (alg === "EdDSA") return generateKeyPairSync("ed25519");
  if (alg.startsWith("ES")) return generateKeyPairSync("ec", { namedCurve: `P-${alg.slice(2)}` });
  return (rsaKeys[bits] ??= generateKeyPairSync("rsa", { modulusLength: bits }));
}

/**
 * @param {Case} spec
 * @param {number} index
 */
function issue({ alg = "ES256", bits = 2048, header, claims, jwk, tamper }, index) {
  const { publicKey, privateKey } = keyPair(alg, bits);
  const kid = `key-${index}`;
  const head = encode({ alg, kid, ...header });
  const body = { iss: issuer, aud: "gateway", sub: "app", exp: Math.floor(Date.now() / 1000) + 3600, ...claims };
  const message = Buffer.from(`${head}.${encode(body)}`);
  if (alg === "HS256") {
    const mac = createHmac("sha256", JSON.stringify({})).update(message).digest("base64url");
    return { key: { kty: "oct", k: encode({}), kid }, token: `${message}.${mac}` };
  }
  const pss = { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: constants.RSA_PSS_SALTLEN_DIGEST };
  const digest = alg === "EdDSA" ? null : `sha${alg.slice(2)}`;
  const signature = sign(digest, message, { key: privateKey, dsaEncoding: "ieee-p1363", ...(alg[0] === "P" && pss) });
  const pem = publicKey.export({ type: "spki", format: "pem" });
  return {
    key: { ...createPublicKey(pem).export({ format: "jwk" }), kid, ...jwk },
    token: `${head}.${encode({ ...body, tamper })}.${signature.toString("base64url")}`,
  };
}

const issued = /** @type {Case[]} */ (JSON.parse(cases)).map(issue);
console.log(JSON.stringify([issued.map(({ key }) => key), issued.map(({ token }) => token)]));
