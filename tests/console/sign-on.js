// Signs in to the console through a real provider of OpenID Connect: node tests/console/sign-on.js TERCET NODE_DIR
//
// The node has the variable ISSUER as its --oidc-issuer, and TERCET_KEY names the operator's key file.

import assert from "node:assert/strict";

import Provider from "oidc-provider";

import {
  address,
  check,
  expectHeading,
  expectText,
  open,
  page,
  press,
  runSteps,
  tercet,
} from "./page.js";

const issuer = String(process.env.ISSUER);
const consoleUrl = `http://${address}/console`;
const provider = new Provider(issuer, {
  clients: [
    {
      client_id: "tercet-console",
      redirect_uris: [consoleUrl],
      token_endpoint_auth_method: "none",
    },
  ],
  pkce: { required: () => true },
  claims: { email: ["email", "email_verified"] },
  conformIdTokenClaims: false,
  findAccount: (_, email) => ({
    accountId: email,
    claims: () => ({ sub: email, email, email_verified: !email.startsWith("unverified") }),
  }),
});
const server = provider.listen(Number(new URL(issuer).port), "127.0.0.1");

/** Goes through the provider's pages as a new visitor. @param {string} email */
async function signOn(email) {
  await page.context().clearCookies();
  await page.goto(consoleUrl);
  await press("Use single sign-on");
  await page.locator("[name=login]").fill(email);
  await page.locator("[name=password]").fill("any");
  await press("Sign-in");
  await press("Continue");
}

/** @param {string} name @param {string} subject @param {string} grant */
function createRole(name, subject, grant) {
  const trust = ["--issuer", issuer, "--audience", "tercet-console", "--claim", "email"];
  return tercet("role", "create", name, ...trust, "--subject", subject, "--grant", grant);
}

async function refusesPeopleWhomNoRoleTrusts() {
  await tercet("queue", "create", "orders");
  await createRole("on-call", "*@example.com", "orders=operate");
  for (const email of ["eve@example.org", "unverified@example.com"]) {
    await signOn(email);
    await expectText("no role trusts");
  }
  await check("sign-on");
}

async function refusesASignInThatThisTabHasNotBegun() {
  await page.goto(`${consoleUrl}?code=stolen&state=chosen`);
  await expectText("This tab has not begun that sign-in.");
}

async function actsWithTheGrantsOfTheRole() {
  await signOn("ann@example.com");
  await expectText("ann@example.com");
  assert.ok(!page.url().includes("code="), page.url());
  await open("queue", "orders");
  await expectHeading("orders");
  await expectText("Consumers");
  assert.equal(await page.getByText("lacks the manage permission").count(), 0);
  await press("Pause");
  await page.getByRole("button", { name: "Resume" }).first().waitFor();
}

async function isSignedOutWhenTheSessionsOfTheRoleEnd() {
  await tercet("role", "end-sessions", "on-call", "--yes");
  await expectHeading("Sign in to Tercet");
}

async function choosesAmongSeveralRoles() {
  await createRole("admin", "ann@example.com", "*=manage");
  await signOn("ann@example.com");
  await press("Continue as role/admin");
  await expectText("ann@example.com");
}

try {
  await runSteps([
    refusesPeopleWhomNoRoleTrusts,
    refusesASignInThatThisTabHasNotBegun,
    actsWithTheGrantsOfTheRole,
    isSignedOutWhenTheSessionsOfTheRoleEnd,
    choosesAmongSeveralRoles,
  ]);
} finally {
  server.close();
}
