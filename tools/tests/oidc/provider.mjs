// A real OpenID provider on loopback: `node provider.mjs PORT CERTIFICATE KEY`. Each start has a new signing key.
// The clients "shop" and "stranger" get access tokens with the secret "secret", for any resource that they name.

import { generateKeyPair } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { promisify } from "node:util";

import Provider from "oidc-provider";

const [port, certificate, key] = process.argv.slice(2);
const { privateKey } = await promisify(generateKeyPair)("rsa", { modulusLength: 2048 });
const provider = new Provider(`https://127.0.0.1:${port}`, {
  jwks: { keys: [privateKey.export({ format: "jwk" })] },
  clients: ["shop", "stranger"].map((client_id) => ({
    client_id,
    client_secret: "secret",
    grant_types: ["client_credentials"],
    response_types: [],
  })),
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    resourceIndicators: { getResourceServerInfo: () => ({ scope: "ledger", accessTokenFormat: "jwt" }) },
  },
});
const tls = { cert: readFileSync(certificate), key: readFileSync(key) };
createServer(tls, provider.callback()).listen(Number(port), "127.0.0.1");
