// A real OpenID provider on loopback. Only its page for signing in is ours, and the hook by which a test has it lie.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";

export const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;

export async function startProvider(client) {
  const server = createServer((request, answer) => handle(request, answer)).listen(0, "127.0.0.1");
  await once(server, "listening");
  let handle;
  const it = {
    issuer: `http://127.0.0.1:${server.address().port}`,
    /** Claims by subject. */
    people: {},
    /** Claims that ID tokens have in place of the true ones, and the key that signs those. */
    lie: null,
    /** With a new key and none of the old ones. */
    rotate(settings = {}) {
      const key = newKey();
      const provider = new Provider(it.issuer, {
        clients: [client],
        jwks: { keys: [{ ...key.export({ format: "jwk" }), kid: randomUUID() }] },
        cookies: { keys: [randomUUID()] },
        claims: { openid: ["sub"], profile: ["preferred_username", "groups"] },
        features: { devInteractions: { enabled: false } },
        pkce: { required: () => true },
        findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...it.people[sub] }) }),
        ...settings,
      });
      provider.use(async (context, next) => {
        if (context.path.startsWith("/interaction/")) return signIn(provider, context);
        await next();
        if (it.lie && context.body?.id_token) context.body.id_token = forged(context.body.id_token, { key, ...it.lie });
      });
      handle = provider.callback();
    },
  };
  it.rotate();
  return it;
}

async function signIn(provider, context) {
  const accountId = context.query.who;
  if (!accountId) return void (context.body = "<!doctype html><form><input name=who><button>Go on</button></form>");
  const { params } = await provider.interactionDetails(context.req, context.res);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  context.redirect(await provider.interactionResult(context.req, context.res, result));
}

function forged(token, { key, ...claims }) {
  const [head, payload] = token.split(".");
  const changed = JSON.stringify({ ...JSON.parse(Buffer.from(payload, "base64url")), ...claims });
  const signed = `${head}.${Buffer.from(changed).toString("base64url")}`;
  return `${signed}.${sign("sha256", Buffer.from(signed), key).toString("base64url")}`;
}
