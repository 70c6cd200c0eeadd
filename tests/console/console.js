// Drives the console in Chromium: node tests/console/console.js TERCET CLUSTER_DIR [SCREENSHOT_DIR]
//
// Every change made in the page is checked with the `tercet` command.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";

import { TIMEOUT_MS } from "../web/browser.js";
import {
  DESKTOP,
  PHONE,
  address,
  browser,
  check,
  closeDialog,
  dialog,
  expectHeading,
  expectHealth,
  expectText,
  follow,
  open,
  page,
  press,
  runSteps,
  submit,
  tercet,
} from "./page.js";

/**
 * A failed node must be shown within a second, which is by the third poll: the first may have begun
 * before the failure, and the second may get the same snapshot. Polls are counted instead of time,
 * because they take longer on a loaded machine.
 */
const MAX_POLLS = 3;

const messageLinks = page.getByRole("region", { name: "Messages" }).getByRole("link");

async function createQueue(fields) {
  await follow("Queues");
  await press("Create queue");
  await submit("Create", fields);
  await expectHeading(fields.Name);
}

async function createsAQueueWithTheKeyboardAlone() {
  await page.goto(`http://${address}/console#/queues`);
  await expectText("There are no queues yet.");
  for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
  assert.equal(await page.evaluate(() => document.activeElement?.id), "main");
  assert.ok(page.url().endsWith("#/queues"), "the skip link keeps the route");
  for (const key of ["Tab", "Tab", "Enter"]) await page.keyboard.press(key);
  await dialog.waitFor();
  await check("create-queue");
  await closeDialog();
  assert.equal(await page.locator(":focus").textContent(), "Create queue");
  await page.keyboard.press("Enter");
  await dialog.waitFor();
  await page.keyboard.type("not valid\n");
  await dialog.getByRole("alert").getByText("Refused").waitFor();
  await page.keyboard.press("Control+a");
  await page.keyboard.type("dead\n");
  await expectHeading("dead");
}

async function sendsReceivesAndDeletes() {
  await createQueue({
    Name: "work",
    "Visibility timeout": "600",
    "Dead-letter queue": "dead",
    After: "1",
    "Record message": true,
  });
  const body = "<script>document.title = 'injected'</script>";
  await press("Send");
  await submit("Send", { Body: body });
  await dialog.getByText("was sent").waitFor();
  await closeDialog();
  await page.getByRole("cell", { name: body }).waitFor();
  await check("queue");
  const work = await tercet("queue", "describe", "work");
  assert.deepEqual(
    [work.visible, work.in_flight, work.visibility_timeout_s],
    [1, 0, 600],
    "the list leases nothing",
  );
  const messageLink = await messageLinks.getAttribute("href");
  await page.getByRole("group", { name: "State" }).getByText("In flight").click();
  await expectText("No messages.");
  await press("Receive");
  await submit("Receive");
  await dialog.getByText(body).waitFor();
  await check("receive");
  assert.equal((await tercet("queue", "describe", "work")).in_flight, 1);
  await submit("Delete");
  await expectText("was deleted");
  await submit("Receive");
  await expectText("No message can be received now.");
  await closeDialog();
  assert.equal((await tercet("queue", "describe", "work")).acked, 1);
  await open(messageLink?.slice(2));
  await expectText("The message is not in the queue");
  assert.deepEqual(await page.locator(".timeline b").allTextContents(), [
    "sent",
    "received",
    "deleted",
  ]);
  assert.doesNotMatch(await page.title(), /injected/);
}

async function showsAMessageOnAPhoneInTheDarkTheme() {
  await page.setViewportSize(PHONE);
  await page.getByLabel("Theme").selectOption("dark");
  await tercet("queue", "send", "work", "poison", "--header", "colour=red");
  await open("queue", "work");
  await page.getByLabel("Body contains").fill("absent");
  await press("Search");
  await expectText("No messages.");
  await page.getByLabel("Body contains").fill("poi");
  await press("Search");
  await messageLinks.click({ trial: true });
  await check("queue-phone");
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  await messageLinks.click();
  await expectText(/^(In line for a consumer|No consumer has asked)/);
  await expectText("Header colour");
  await check("message-phone");
  await page.getByLabel("Theme").selectOption("light");
  await page.setViewportSize(DESKTOP);
}

async function redrivesADeadLetter() {
  await open("queue", "work");
  await press("Receive");
  await submit("Receive");
  await submit("Fail");
  await expectText("was released as failed");
  // The message moves when the next receive passes it over.
  await submit("Receive");
  await expectText("No message can be received now.");
  await closeDialog();
  await follow("dead");
  await expectText("work, received too often");
  await press("Redrive");
  await submit("Count only");
  await dialog.getByText("Finished: 1 message matched, none moved.").waitFor();
  assert.equal((await tercet("queue", "describe", "dead")).visible, 1);
  // The dialog survives polls that fail.
  await page.route("**/api/queue?*", (route) => route.abort());
  await submit("Redrive");
  await dialog.getByText("The node does not respond").waitFor();
  await page.unrouteAll();
  await dialog.getByText("Finished: 1 message moved.").waitFor();
  await closeDialog();
  await expectText("No messages.");
  await follow("work");
  await page.getByRole("cell", { name: "poison" }).waitFor();
}

async function purgesOnlyAfterTheNameIsTyped() {
  await expectText(/\/000000000000\/work$/);
  await press("Purge");
  await expectText(`In the cluster ${new URL(page.url()).host}`);
  await submit("Purge", { Type: "wrok" });
  await expectText('type "work" to confirm');
  assert.equal((await tercet("queue", "describe", "work")).visible, 1);
  await submit("Purge", { Type: "work" });
  await expectText("1 message deleted.");
  await closeDialog();
}

async function managesTopicsAndSubscriptions() {
  await follow("Topics");
  await press("Create topic");
  await submit("Create", { Name: "news" });
  await expectHeading("news");
  await press("Publish");
  assert.equal(await dialog.getByLabel(/Tags|Routing key/).count(), 0);
  await closeDialog();
  await press("Add subscription");
  await submit("Subscribe", { Name: "of-sns", "Queue or URL": "http://127.0.0.1:9/sns" });
  await page.getByRole("cell", { name: /^notification of SNS; 3 retries/ }).waitFor();
  await press("Add subscription");
  await dialog.getByText("Features of CMQ").click();
  const raw = { Format: { option: "body" } };
  await submit("Subscribe", { Name: "to-work", "Queue or URL": "work", Filters: "a, b", ...raw });
  await page.getByRole("cell", { name: "raw message" }).waitFor();
  await page.getByRole("cell", { name: "a, b" }).waitFor();
  await press("Add subscription");
  await submit("Subscribe", {
    Name: "hook",
    "Queue or URL": "http://127.0.0.1:9/",
    Filters: "c",
    ...raw,
  });
  await dialog.getByText("whsec_").waitFor();
  await closeDialog();
  await press("Add subscription");
  await submit("Subscribe", {
    Name: "sport",
    "Queue or URL": "work",
    "Filter policy": '{"kind":["sport"]}',
    "The policy looks": true,
  });
  await page.getByRole("cell", { name: 'body: {"kind":["sport"]}' }).waitFor();
  await press("Publish");
  await submit("Publish", { Body: "headline", Tags: "b" });
  await expectText("was published");
  await closeDialog();
  await check("topic");
  assert.match(
    JSON.stringify(await tercet("queue", "receive", "work", "--wait", "30s", "--ack")),
    /headline/,
  );
  for (const name of ["hook", "of-sns", "sport", "to-work"]) {
    await press(`Delete subscription ${name}`);
    await submit("Delete");
    await page.getByRole("cell", { name, exact: true }).waitFor({ state: "detached" });
  }
  await press("Delete");
  await submit("Delete");
  await expectText("There are no topics yet.");
  assert.deepEqual(await tercet("topic", "list"), []);
}

async function managesKeys() {
  await follow("Keys");
  await press("Create key pair");
  await submit("Create", { Name: "billing", Days: "90", "Queues and topics": "work*", send: true });
  await expectText("Copy the secret now");
  const [id, secret] = await dialog.locator("code").allTextContents();
  await check("new-key");
  await closeDialog();
  await press(`Permissions of ${id}`);
  await submit("Save", { "Queues and topics": "dead", receive: true, manage: true });
  await expectText("dead=receive,manage");
  const [key] = await tercet("key", "list");
  assert.equal(key.name, "billing");
  assert.equal(Math.round((key.expires_ms - Date.now()) / 86_400_000), 90);
  assert.deepEqual(key.grants.sort(), ["dead=receive,manage", "work*=send"]);
  await check("keys");
  assert.ok(!(await page.content()).includes(secret), "the secret is shown only once");
  await press(`Rotate ${id}`);
  await submit("Rotate");
  await expectText("Copy the secret now");
  assert.notEqual(await dialog.locator("code").last().textContent(), secret);
  await closeDialog();
  await press(`Revoke ${id}`);
  await submit("Revoke");
  await expectText("There are no key pairs yet.");
  assert.deepEqual(await tercet("key", "list"), []);
}

async function showsQuotas() {
  await follow("Quotas");
  await expectText("tercet quota set");
  await tercet("quota", "set", "work*", "--queues", "5", "--stored-bytes", "10GiB");
  await expectText("1 of 5");
  await expectText("of 10 GiB");
  await check("quotas");
  await tercet("quota", "delete", "work*");
  await expectText("There are no quotas yet.");
}

/** The cluster needs no key pair, so the responses of one that does are imitated. */
async function signsInAndOut() {
  const caller = { id: "AKIDx", name: "on call", is_admin: false };
  await page.route("**/console/api/**", async (route) => {
    if (route.request().headers().authorization !== `Basic ${btoa("AKIDx:right")}`) {
      const error = { outcome: "refused", text: "wrong key pair" };
      return route.fulfill({ status: 401, json: { error } });
    }
    if (!route.request().url().includes("/api/cluster?")) return route.continue();
    const cluster = await (await route.fetch()).json();
    return route.fulfill({ json: { ...cluster, caller } });
  });
  const signIn = async (secret) => {
    await page.getByLabel("Key id").fill("AKIDx");
    await page.getByLabel("Secret").fill(secret);
    await press("Sign in");
  };
  await signIn("wrong");
  await expectText("wrong key pair");
  await check("sign-in");
  await signIn("right");
  await expectText("on call");
  assert.equal(await page.getByRole("link", { name: /^(Keys|Consistency)$/ }).count(), 0);
  await page.reload();
  await press("Sign out");
  await expectHeading("Sign in to Tercet");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.reload();
}

/** On a busy machine, the first paint can come long after the page has been rendered. */
async function followsALinkBeforeTheFirstPaint() {
  const tab = await browser.newPage();
  await tab.addInitScript(() => {
    const observer = new MutationObserver(() => {
      if (!document.querySelector("main")) return;
      observer.disconnect();
      location.hash = "#/quotas";
    });
    observer.observe(document, { childList: true, subtree: true });
    window.requestAnimationFrame = () => 0;
  });
  await tab.goto(`http://${address}/console`);
  await tab.getByRole("heading", { name: "Quotas", level: 1 }).waitFor({ timeout: TIMEOUT_MS });
  await tab.close();
}

async function deletesAQueue() {
  await open("queue", "dead");
  await expectHeading("dead");
  await press("Delete");
  await expectText("It gets messages from work.");
  await closeDialog();
  await open("queue", "work");
  await expectHeading("work");
  await press("Delete");
  await submit("Delete", { Type: "work" });
  await expectText(/^1 queue$/);
  await check("queues");
}

async function comparesTheReplicas() {
  await follow("Consistency");
  await press("Compare the replicas");
  await page.getByText("equal", { exact: true }).nth(2).waitFor();
  await check("audit");
}

async function showsFailedNodes() {
  const node = (name, state) => page.locator(`.diagram .${state}[data-node="${name}"]`);
  await follow("Cluster");
  await expectHealth("healthy");
  await page.locator(".arc.leader").nth(2).waitFor({ state: "attached" });
  await check("cluster");
  await tercet("dev", "kill", "3");
  // Counted in the page, which may have shown the failure long before this process notices it.
  const polls = await page.evaluate(
    () =>
      new Promise((resolve) => {
        const original = window.fetch;
        let count = 0;
        window.fetch = async (url, init) => {
          if (document.querySelector('.down[data-node="3"]')) resolve(count);
          const response = await original(url, init);
          count += 1;
          return response;
        };
      }),
  );
  assert.ok(Number(polls) <= MAX_POLLS, `the failure was shown after ${polls} polls`);
  await expectText("node 3 is down");
  await expectHealth(/degraded|unavailable/);
  await check("cluster-degraded");
  await follow("Overview");
  const problem = page.getByRole("listitem").filter({ hasText: "Node 3 is down" });
  await problem.getByText("First seen").waitFor();
  await problem
    .getByText("Start it, restart it if it hangs, check its network, or replace it.")
    .waitFor();
  await problem.getByRole("link").click();
  await tercet("dev", "start", "3");
  await node(3, "up").waitFor();
  await expectHealth("healthy");
  await tercet("dev", "kill", "1");
  await node(1, "down").waitFor();
  await expectHealth("disconnected");
  await tercet("dev", "start", "1");
  await expectHealth("healthy");
  await page.getByRole("alert").waitFor({ state: "detached" });
}

async function pagesThroughTheQueues() {
  const file = `${process.argv[3]}/many.toml`;
  const queues = Array.from({ length: 201 }, (_, number) => `[queues.z${1000 + number}]\n`);
  writeFileSync(file, queues.join(""));
  await tercet("apply", "--file", file);

  await follow("Queues");
  await press("Next page");
  await follow("z1200");
}

await runSteps([
  createsAQueueWithTheKeyboardAlone,
  sendsReceivesAndDeletes,
  showsAMessageOnAPhoneInTheDarkTheme,
  redrivesADeadLetter,
  purgesOnlyAfterTheNameIsTyped,
  managesTopicsAndSubscriptions,
  managesKeys,
  showsQuotas,
  signsInAndOut,
  followsALinkBeforeTheFirstPaint,
  deletesAQueue,
  comparesTheReplicas,
  showsFailedNodes,
  pagesThroughTheQueues,
]);
