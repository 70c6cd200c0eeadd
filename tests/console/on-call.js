// An operator on call: node tests/console/on-call.js TERCET CLUSTER_DIR [SCREENSHOT_DIR]
//
// Producers and workers are the AWS SDK, which also checks the changes made in the page.

import assert from "node:assert/strict";
import { SQS } from "@aws-sdk/client-sqs";

import { eventually } from "../web/browser.js";
import {
  DESKTOP,
  PHONE,
  address,
  check,
  closeDialog,
  dialog,
  expectHeading,
  expectText,
  follow,
  open,
  page,
  press,
  runSteps,
  submit,
  tercet,
} from "./page.js";

const BEHIND = 28;

const sqs = new SQS({
  endpoint: `http://${address}`,
  region: "us-east-1",
  credentials: { accessKeyId: "AKIDlocal", secretAccessKey: "local" },
});
const createQueue = async (QueueName, Attributes = {}) =>
  (await sqs.createQueue({ QueueName, Attributes })).QueueUrl;
const orders = await createQueue("orders.fifo", {
  FifoQueue: "true",
  ContentBasedDeduplication: "true",
  VisibilityTimeout: "1",
});
const [jobs, parked] = [await createQueue("jobs"), await createQueue("parked")];

const table = (name) => page.getByRole("region", { name, exact: true });
const row = (name, text) => table(name).getByRole("row").filter({ hasText: text });
const problem = (queue) =>
  page
    .getByRole("list", { name: "Needs attention" })
    .getByRole("listitem")
    .filter({ hasText: queue });
const counts = async (QueueUrl) =>
  (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })).Attributes ?? {};
const visible = async (QueueUrl) => Number((await counts(QueueUrl)).ApproximateNumberOfMessages);
const tags = async (QueueUrl) => (await sqs.listQueueTags({ QueueUrl })).Tags ?? {};

/** Returns the MessageId. */
async function send(QueueUrl, MessageBody, MessageGroupId, colour = "red") {
  const MessageAttributes = { colour: { DataType: "String", StringValue: colour } };
  const sent = await sqs.sendMessage({ QueueUrl, MessageBody, MessageGroupId, MessageAttributes });
  return String(sent.MessageId);
}

/** A worker that deletes every message but the poison. Returns the bodies when it has `count`. */
async function work(count) {
  const done = new Set();
  while (done.size < count) {
    const { Messages = [] } = await sqs.receiveMessage({ QueueUrl: orders, WaitTimeSeconds: 5 });
    for (const { Body, ReceiptHandle } of Messages.filter(({ Body }) => Body !== "poison")) {
      done.add(Body);
      // On a loaded machine the visibility timeout may have ended.
      await sqs.deleteMessage({ QueueUrl: orders, ReceiptHandle }).catch(() => done.delete(Body));
    }
  }
  return [...done];
}

async function isCalmAtFirst() {
  // The disk of this machine may be full enough for a warning.
  await page.route("**/api/cluster?*", async (route) => {
    const cluster = await (await route.fetch()).json();
    await route.fulfill({ json: { ...cluster, warnings: [] } });
  });
  await page.goto(`http://${address}/console`);
  await expectText("Nothing needs attention.");
  await check("calm");
}

async function findsAndFreesAPoisonMessage() {
  const poison = await send(orders, "poison", "customer-7");
  const bodies = Array.from({ length: BEHIND }, (_, index) => `order ${index}`);
  const ids = [];
  for (const body of bodies) ids.push(await send(orders, body, "customer-7"));
  const worker = work(BEHIND);

  await problem("orders.fifo").getByText("1 message group blocked").waitFor();
  await check("attention");
  await problem("orders.fifo").getByRole("link").click();
  await row("Blocked groups", "customer-7")
    .getByRole("cell", { name: `${BEHIND}`, exact: true })
    .last()
    .waitFor();
  await row("Consumers", "AKIDlocal").getByText("127.0.0.1").waitFor();
  await row("Messages", ids[0]).getByRole("link", { name: poison }).waitFor();
  await page.locator(".plot canvas").nth(2).waitFor();
  await press("24 h");
  await check("blocked-queue");

  // A producer's log has the id of an order that never arrived.
  await page.getByLabel("MessageId").fill(ids[BEHIND - 1]);
  await press("Find");
  await expectText(`Behind message ${poison} of its group.`);
  await follow(poison);
  await expectText(`This message blocks ${BEHIND} messages of the group customer-7.`);
  await check("poison");
  await press("Delete message");
  await submit("Delete");
  await expectText("1 message deleted.");
  await expectText("The message is not in the queue");
  assert.deepEqual(await worker, bodies);
  await follow("Overview");
  await expectText("Nothing needs attention.");
}

async function movesAndRetriesSeveralMessages() {
  const ids = [];
  for (const colour of ["red", "blue", "blue"]) ids.push(await send(jobs, "job", "acme", colour));
  await row("Fullest queues", "jobs").getByRole("link").click();
  await expectText("No consumer has asked for messages");
  await page.getByLabel("Attributes").fill("colour=blue");
  await press("Search");
  await row("Messages", ids[0]).waitFor({ state: "detached" });
  await row("Messages", ids[2]).waitFor();
  await page.getByLabel("Select all").check();
  await press("Move selected");
  await submit("Move", { Target: "parked" });
  await expectText("2 messages moved to parked.");
  assert.deepEqual([await visible(jobs), await visible(parked)], [1, 2]);

  await follow("parked");
  await row("Messages", ids[1]).getByText("jobs, moved by an operator").waitFor();
  await page.getByLabel(`Select ${ids[1]}`).check();
  await press("Retry selected");
  await submit("Retry");
  await expectText("1 message moved to jobs.");
  await press("Redrive");
  await submit("Redrive", { Attributes: "colour=red" });
  await dialog.getByText("Finished: 0 messages moved.").waitFor();
  await closeDialog();
  assert.deepEqual([await visible(jobs), await visible(parked)], [2, 1]);
}

async function sortsQueues() {
  await follow("Queues");
  await expectHeading("Queues");
  const names = () => table("Queues").getByRole("link").allTextContents();
  for (const expected of [
    ["jobs", "parked", "orders.fifo"],
    ["orders.fifo", "parked", "jobs"],
  ]) {
    await press("Visible");
    await eventually(async () => (await names()).join(), expected.join());
  }
}

async function editsAndPausesAQueue() {
  await follow("jobs");
  await press("Edit");
  await submit("Save", { "Maximum rate": "fast" });
  await dialog.getByText('"fast" is not a rate').waitFor();
  await check("edit");
  await submit("Save", {
    "Maximum rate": "600/m",
    Backoff: "1s..10m",
    "Limits of single": "acme: max-in-flight=2",
    "Visibility timeout": "45",
    "Dead-letter queue": "parked",
  });
  await expectText("acme: max-in-flight=2");
  await press("Pause tenant acme");
  await expectText("A tenant is paused.");
  const limits = { "tercet:max-rate": "600/m", "tercet:backoff": "1s..10m" };
  // The pause is an override, which no tag shows.
  assert.deepEqual(await tags(jobs), { ...limits, "tercet:tenant:acme": "max-in-flight=2" });
  const { VisibilityTimeout, RedrivePolicy } = await counts(jobs);
  assert.deepEqual([VisibilityTimeout, JSON.parse(RedrivePolicy ?? "").maxReceiveCount], ["45", 3]);
  await press("Resume tenant acme");
  await page.getByText("acme: max-in-flight=2").waitFor();

  await press("Pause");
  await expectText("The queue is paused: sends go on");
  await follow("Overview");
  await problem("Queue paused").getByRole("link", { name: "jobs" }).waitFor();
  await problem("parked").getByText("1 message as the dead-letter queue of jobs.").waitFor();
  await follow("jobs");
  await press("Resume");
  await page.getByText("The queue is paused: sends").waitFor({ state: "detached" });
  await press("Edit");
  await submit("Save", { Backoff: "", "Limits of single": "", "Dead-letter queue": "" });
  await dialog.waitFor({ state: "detached" });
  assert.deepEqual(await tags(jobs), { "tercet:max-rate": "600/m" });
  assert.equal((await counts(jobs)).RedrivePolicy, undefined);
}

async function findsAMessageAndClearsTenants() {
  const shared = await createQueue("shared");
  const kept = await send(shared, "job", "quiet");
  for (const tenant of ["noisy", "gone"]) {
    await tercet("queue", "send", "shared", ...Array(45).fill("job"), "--group", tenant);
  }
  await follow("Overview");
  await expectHeading("Overview");
  await page.getByLabel("MessageId").fill("4000000000");
  await press("Find");
  await expectText("The message is in no queue that you may manage.");
  await page.getByLabel("MessageId").fill(kept);
  await press("Find");
  await expectHeading(`Message ${kept}`);
  await follow("← shared");

  await row("Messages", kept).waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /Uncommitted|Rewind|Header/);
  const before = await visible(parked);
  await press("Move the messages of noisy");
  await check("move-tenant");
  await submit("Move", { Target: "parked" });
  await row("Busiest tenants", "noisy").waitFor({ state: "detached" });
  await dialog.getByText("Finished: 45 messages moved.").waitFor();
  await closeDialog();
  await press("Delete the messages of gone");
  await submit("Delete");
  await dialog.getByText("Finished: 45 messages deleted.").waitFor();
  await closeDialog();
  assert.deepEqual([await visible(shared), await visible(parked)], [1, before + 45]);

  await tercet("queue", "update", "shared", "--rewind", "1h", "--max-rate", "9/s");
  await tercet("queue", "override", "shared", "--max-rate", "1/s");
  await tercet("queue", "override", "shared", "--group", "calm", "--max-in-flight", "2");
  await expectText("Rewindable");
  await expectText("1/s (an override; declared: 9/s)");
  await row("Busiest tenants", "calm").getByText("max-in-flight=2").waitFor();
  await open("queue", "jobs");
}

async function showsSchedulesOnAPhone() {
  await page.setViewportSize(PHONE);
  await page.getByLabel("Theme").selectOption("dark");
  await tercet("schedule", "create", "jobs", "report", "--cron", "0 9 1 1 *", "--body", "x");
  await row("Schedules", "report").getByText("0 9 1 1 *").waitFor();
  for (const [name, route] of [
    ["jobs", "queue/jobs"],
    ["Overview", ""],
  ]) {
    await open(route);
    await expectHeading(name);
    await page.getByRole("table").first().waitFor();
    await check(`${name}-phone`);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  }
  await page.setViewportSize(DESKTOP);
}

/** The cluster needs no key pair, so the response to one that may only read is imitated. */
async function showsCountsToAReader() {
  const requests = [];
  await page.route("**/api/queue?*", async (route) => {
    const queue = await (await route.fetch()).json();
    await route.fulfill({ json: { ...queue, may_manage: false, may_operate: false } });
  });
  page.on("request", (request) => requests.push(new URL(request.url()).pathname));
  await open("queue", "jobs");
  await expectText("are shown to those who may operate this queue");
  await expectText("600/m");
  assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
  assert.deepEqual(
    requests.filter((path) => /inspect|messages/.test(path)),
    [],
  );
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function asksBeforeAChangeDeletesMessages() {
  const backlog = await createQueue("backlog");
  await send(backlog, "old");
  // Then it is in the last quarter of the shortest retention.
  await page.waitForTimeout(47_000);

  await open("queue", "backlog");
  await expectHeading("backlog");
  await press("Edit");
  await submit("Save", { Retention: "60" });
  await dialog.getByText("deletes 1 of its messages").waitFor();
  assert.equal((await counts(backlog)).MessageRetentionPeriod, "345600");

  await submit("Save", { "Type the queue's name": "backlog" });
  await dialog.waitFor({ state: "detached" });
  assert.equal((await counts(backlog)).MessageRetentionPeriod, "60");
}

await runSteps([
  isCalmAtFirst,
  findsAndFreesAPoisonMessage,
  movesAndRetriesSeveralMessages,
  sortsQueues,
  editsAndPausesAQueue,
  findsAMessageAndClearsTenants,
  showsSchedulesOnAPhone,
  showsCountsToAReader,
  asksBeforeAChangeDeletesMessages,
]);
