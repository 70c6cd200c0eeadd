// Steps about credits that cannot be booked at once.

import assert from "node:assert/strict";

import { eventually } from "../web/browser.js";
import { PIN, newId } from "./phone.js";

/** The ledger shard and the queue of credits of the first set. */
const LEDGER_SHARD = 1;
const CREDITS_QUEUE = "credits-0";

/** The messages in the queues of credits. */
async function waitingCredits(tercet) {
  const { stdout } = await tercet("queue", "list", "-o", "json");
  const queues = JSON.parse(stdout).filter(({ queue }) => queue.startsWith("credits-"));
  return queues.reduce((sum, queue) => sum + queue.visible + queue.in_flight + queue.delayed, 0);
}

async function needsOperator(tercet) {
  const { stdout, stderr } = await tercet("cluster", "status").catch((error) => error);
  return (stdout + stderr).includes("credits that cannot arrive");
}

/** The wallet cannot take the credit. It waits as one message, and the phone says why. */
export async function waitForRoomInTheWallet({ ben, chen, chat, app, tercet }) {
  const { user } = JSON.parse((await ben.storage()).session);
  const balance = await ben.balance();
  await app("account", "set-limit", user, "1.00");
  await chen.sendByApi(chat, { total_fen: 1688, greeting: "Peace and health" });
  await ben.go(`chat/${chat}`);
  await ben.card("Peace and health").click();
  await ben.press("Open the red packet");
  await ben.sees("your wallet cannot take it");
  await eventually(() => needsOperator(tercet), true);

  await app("account", "set-limit", user, (balance / 100).toFixed(2));
  await ben.sees("your wallet is full");
  await ben.page.locator(".share", { hasText: "16.88" }).waitFor();
  await ben.sees("1 of 1 opened");
  await ben.inspect("waiting");
  await eventually(() => waitingCredits(tercet), 1);

  await ben.api("/api/withdraw", { id: newId(), amount_fen: 5000, password: PIN });
  assert.equal(await ben.arrivedShare(), 1688);
  await ben.hasBalance(balance - 5000 + 1688);
  await eventually(() => waitingCredits(tercet), 0);
  await eventually(() => needsOperator(tercet), false);
}

/** The node that leads the first ledger shard, if any. */
async function ledgerLeader(tercet) {
  // An unhealthy cluster has another exit code, and the same output.
  const { stdout } = await tercet("cluster", "status", "-o", "json").catch((error) => error);
  const leads = ({ shard, role }) => shard === LEDGER_SHARD && role === "leader";
  const { nodes } = JSON.parse(stdout);
  return nodes.find(({ node, shards }) => node.startsWith("a") && shards?.some(leads))?.node;
}

/** The leader of the ledger, once that is not the node of the phones. */
async function ledgerLeaderElsewhere({ tercet, home }) {
  let leader;
  await eventually(async () => {
    leader = await ledgerLeader(tercet);
    // On a loaded machine any node may win an election, and then stays the leader.
    // A transfer that fails is repeated.
    if (leader === home) {
      await tercet("shard", "transfer-leader", String(LEDGER_SHARD), "--app").catch(() => {});
    }
    return leader !== undefined && leader !== home;
  }, true);
  return leader;
}

/**
 * The leader hangs while packets are opened, and the next one books the credits. An election can be
 * over before a page has drawn anything, so the queue holds the credits until all phones show them.
 */
export async function waitWhileTheLedgerLeaderIsDown(world) {
  const { ann, ben, chen, chat, tercet, app } = world;
  const phones = [ann, ben, chen];
  await app("degrade", "set", "credits=queued");
  await tercet("queue", "pause", CREDITS_QUEUE);
  await chen.sendByApi(chat, { total_fen: 2800, shares: 3, greeting: "In a storm" });
  for (const phone of phones) {
    await phone.go(`chat/${chat}`);
    await phone.card("In a storm").click();
    await phone.page.locator(".coin").waitFor();
  }

  const leader = await ledgerLeaderElsewhere(world);
  await tercet("dev", "kill", leader, "--signal", "STOP");
  await Promise.all(phones.map(({ page }) => page.locator(".coin").click()));
  for (const { page } of phones) await page.locator(".credit.waiting").waitFor();

  await tercet("dev", "kill", leader);
  await tercet("queue", "resume", CREDITS_QUEUE);
  const shares = await Promise.all(phones.map((phone) => phone.arrivedShare()));
  assert.equal(shares[0] + shares[1] + shares[2], 2800);
  await tercet("dev", "start", leader);
  await app("degrade", "set", "credits=direct");
}
