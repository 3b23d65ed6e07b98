#!/usr/bin/env node
// The certified `oidc-provider`, with a login form. Usage: main.js SETTINGS.json (see tests/support/other_programs/oidc_provider.py).
// All pages are replaced, because the library's own load fonts from the internet.
import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const settings = JSON.parse(readFileSync(process.argv[2]));
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const HOUR_S = 3600;

const page = (title, body = "") =>
  `<!doctype html><html lang="en"><title>${title}</title><h1>${title}</h1>${body}</html>`;
const escaped = (it) => String(it).replace(/[&<>"]/g, (char) => `&#${char.charCodeAt(0)};`);
const LOGIN_FORM = `<form method="post">
  <label>User <input name="user"></label> <label>Password <input name="password" type="password"></label>
  <button>Continue</button> <button name="cancel" value="yes">Cancel</button></form>`;

const provider = new Provider(settings.issuer, {
  clients: [
    {
      ...settings.client,
      grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
    },
  ],
  jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: randomUUID() }] },
  cookies: { keys: [randomUUID()] },
  claims: { openid: ["sub"], profile: ["name", "preferred_username"], email: ["email"], groups: ["groups"] },
  conformIdTokenClaims: false, // the claims are in the ID token too, as at Keycloak
  pkce: { required: () => true },
  ttl: Object.fromEntries(
    ["AccessToken", "AuthorizationCode", "DeviceCode", "Grant", "IdToken", "Interaction", "Session"].map(
      (it) => [it, HOUR_S],
    ),
  ),
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ ...settings.users[sub], sub }) }),
  loadExistingGrant: grantWithoutConsent,
  renderError(ctx, { error, error_description }) {
    ctx.body = page("Error", `<p>${escaped(error)}: ${escaped(error_description)}</p>`);
  },
  features: {
    devInteractions: { enabled: false },
    rpInitiatedLogout: { enabled: false },
    deviceFlow: {
      enabled: true,
      userCodeInputSource(ctx, form) {
        ctx.body = page("Enter the code", `${form}<button form="op.deviceInputForm">Continue</button>`);
      },
      userCodeConfirmSource(ctx, form, _client, _device, code) {
        ctx.body = page(`Confirm ${code}`, `${form}<button form="op.deviceConfirmForm">Confirm</button>`);
      },
      successSource(ctx) {
        ctx.body = page("The device is signed in");
      },
    },
  },
});

async function grantWithoutConsent({ oidc }) {
  const grant = new provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
  grant.addOIDCScope(oidc.params.scope);
  await grant.save();
  return grant;
}

provider.use(async function loginForm(ctx, next) {
  if (!ctx.path.startsWith("/interaction/")) return next();
  const form = new URLSearchParams(await text(ctx.req));
  const user = form.get("user");
  let result;
  if (form.has("cancel")) result = { error: "access_denied", error_description: "The user cancelled" };
  else if (user in settings.users && form.get("password") === settings.password)
    result = { login: { accountId: user } };
  if (!result) ctx.body = page("Example Corp", LOGIN_FORM);
  else {
    ctx.status = 303;
    ctx.redirect(await provider.interactionResult(ctx.req, ctx.res, result));
  }
});

provider.use(async function forgeIdToken(ctx, next) {
  await next();
  if (!ctx.body?.id_token) return;
  const [header, payload] = ctx.body.id_token.split(".");
  const claims = JSON.parse(Buffer.from(payload, "base64url"));
  const forged = settings.forged[claims.sub];
  if (!forged) return;
  const signed = `${header}.${Buffer.from(JSON.stringify({ ...claims, ...forged })).toString("base64url")}`;
  ctx.body.id_token = `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
});

provider.on("server_error", (_, error) => console.error(error));
const tls = { cert: readFileSync(settings.cert_file), key: readFileSync(settings.key_file) };
createServer(tls, provider.callback()).listen(settings.port, settings.host, () => console.log("listening"));
