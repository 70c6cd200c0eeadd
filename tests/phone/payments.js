// Steps about payments: lost responses, the wallet, a shop, the merchant guide and the statement.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { TIMEOUT_MS, eventually } from "../web/browser.js";
import { PIN, Phone, scanQrCode } from "./phone.js";

const repositoryPath = (path) => fileURLToPath(new URL(`../../${path}`, import.meta.url));

/** Runs a program during `use`, which gets a function that returns its next line of output. */
async function withProgram(command, args, variables, use) {
  const env = { ...process.env, ...variables };
  const child = spawn(command, args, {
    env,
    stdio: ["ignore", "pipe", "inherit"],
    timeout: 3 * TIMEOUT_MS,
  });
  const exited = once(child, "exit");
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  try {
    await use(async () => (await lines.next()).value);
  } finally {
    child.kill();
    await exited;
  }
}

async function download(page, click) {
  const [file] = await Promise.all([page.waitForEvent("download"), click()]);
  return readFileSync(await file.path(), "utf8");
}

export async function payOnceDespiteLostResponses({ ben, chat }) {
  const balance = await ben.balance();
  // The payment is booked, and its response is lost. The clock jumps, so the page gives up at once.
  const orders = new Set();
  await ben.page.route("**/api/order?*", (route) => route.abort());
  await ben.page.route("**/api/send", async (route) => {
    const { order } = route.request().postDataJSON();
    assert.ok((await ben.storage()).unconfirmedPayments.includes(order), "it is stored first");
    orders.add(order);
    await route.fetch();
    await ben.page.evaluate(() => {
      const now = performance.now.bind(performance);
      performance.now = () => now() + 60_000;
    });
    await route.abort();
  });
  await ben.preparePacket(chat, { Total: "0.40", Quantity: "1", Greeting: "Lost and found" });
  await ben.enterPin();
  await ben.sees("This payment is not confirmed yet");
  await ben.page.unroute("**/api/send");
  await ben.page.reload();
  await ben.sees("A payment of ¥0.40 is not confirmed");
  await ben.inspect("unconfirmed");

  // Another payment must wait for it, and its repeat is confirmed whatever the password.
  await ben.preparePacket(chat, { Total: "9", Quantity: "1" });
  await ben.page.getByRole("dialog").getByText("¥0.40").waitFor();
  const repeated = ben.page.waitForRequest("**/api/send");
  await ben.enterPin("000000");
  orders.add((await repeated).postDataJSON().order);
  await ben.sawToast("Red packet sent");
  assert.equal(orders.size, 1);
  await ben.hasBalance(balance - 40);
  await ben.page.unrouteAll({ behavior: "wait" });

  // The page is closed during a payment, and finds its result by itself.
  const release = await ben.holdResponses("**/api/send");
  await ben.preparePacket(chat, { Total: "0.50", Quantity: "1", Greeting: "Interrupted" });
  await ben.enterPin();
  await ben.page.keyboard.press("Escape");
  await ben.card("Interrupted").waitFor();
  await ben.page.reload();
  await release();
  await eventually(async () => (await ben.storage()).unconfirmedPayments, "{}");
  await ben.hasBalance(balance - 90);
  assert.ok(!JSON.stringify(await ben.storage()).includes(`"${PIN}`), "the password is not stored");
}

const TEST_CARD_HINT = "This is a test card. No bank is connected, and no real money moves.";

export async function topUpAndWithdraw({ ann }) {
  const balance = await ann.balance();
  const transfer = async (action, amount) => {
    await ann.go("wallet");
    await ann.follow(action);
    await ann.fill({ Amount: amount });
    await ann.press(action);
    await ann.sees(TEST_CARD_HINT);
    await ann.enterPin();
  };
  await transfer("Top up", "5");
  await ann.sawToast("Top-up successful");
  await ann.hasBalance(balance + 500);
  await transfer("Withdraw", "9999");
  await ann.sees("Your balance is too low");
  await ann.press("Close");
  await transfer("Withdraw", "7.5");
  await ann.sawToast("Withdrawal successful");
  await ann.hasBalance(balance - 250);
}

export async function buyAtTheShop(world) {
  const { ann, browser, url } = world;
  const args = [repositoryPath("redpacket-app/shop.mjs"), url.replace("localhost", "127.0.0.1")];
  await withProgram(process.execPath, args, {}, async (nextLine) => {
    const address = (await nextLine()).replace("Tea shop: ", "");
    const shop = await Phone.open(browser, address);
    await shop.press("Jasmine tea ¥12.80");
    const link = await scanQrCode(shop.page.getByAltText("QR code for the payment"));
    world.orderNumber = (await shop.page.title()).replace("Order ", "");
    await shop.inspect("shop");
    const forged = {
      method: "POST",
      headers: {
        "webhook-id": "1",
        "webhook-timestamp": String(Math.round(Date.now() / 1000)),
        "webhook-signature": `v1,${"A".repeat(43)}=`,
      },
      body: JSON.stringify({ type: "order.paid", data: { number: world.orderNumber } }),
    };
    assert.equal((await fetch(`${address}webhook`, forged)).status, 403);
    const crossSite = { method: "POST", headers: { origin: "https://example.com" } };
    assert.equal((await fetch(`${address}refund`, crossSite)).status, 403);

    // By card, so the balance stays. A wrong password charges nothing.
    const balance = await ann.balance();
    const leaveBy = async (button) => {
      await ann.press(button);
      await ann.page.waitForURL(`${address}order?number=${world.orderNumber}`);
      await ann.page.goto(link);
    };
    await ann.page.goto(link);
    await ann.sees("To Tea shop");
    await leaveBy("Cancel");
    await ann.press("Pay now");
    await ann.choose("Pay with", "Test bank card");
    await ann.sees(TEST_CARD_HINT);
    await ann.enterPin("000000");
    await ann.sees("The payment password is wrong");
    await ann.press("Close");
    await ann.press("Pay now");
    await ann.choose("Pay with", "Test bank card");
    await ann.enterPin();
    await ann.sees("You have paid this order");
    await ann.inspect("order");
    await leaveBy("Done");
    await shop.sees("Webhook: order.paid, ¥12.80");
    await shop.press("Refund");
    await shop.sees("Webhook: order.refunded, ¥12.80");
    await ann.sees("¥12.80 was refunded");
    await ann.hasBalance(balance + 1280);
    await world.ben.page.goto(link);
    await world.ben.sees("This order does not exist, or is paid or closed");

    await shop.follow("Back to the shop");
    await shop.page.getByRole("row", { name: `${world.orderNumber} ¥12.80 refunded` }).waitFor();
    const file = await download(shop.page, () => shop.follow("reconciliation file"));
    assert.match(file, /^kind,.*\nopening,.*\n(order_.*\n)*interim,.*,0,\n$/);
    await shop.page.context().close();
  });
}

/** Runs the registration and both programs of the guide as they are written. */
export async function followTheMerchantGuide({ ben, url }) {
  const blocks = [
    ...readFileSync(repositoryPath("docs/payments/merchants.md"), "utf8").matchAll(
      /```(\w+)\n(.*?)```/gs,
    ),
  ];
  const code = (language) => blocks.findLast((block) => block[1] === language)?.[2] ?? "";
  const env = {
    TERCET_URL: url.replace("localhost", "127.0.0.1"),
    MERCHANT: "0001".padEnd(32, "5"),
    CHANGE_ID: "7".repeat(32),
    no_proxy: "*",
  };
  const { stdout } = await promisify(execFile)("sh", ["-c", code("sh")], {
    env: { ...process.env, ...env },
  });
  const variables = { ...env, MERCHANT_KEY: JSON.parse(stdout).key };
  const programs = [
    ["python3", "-c", code("python")],
    [process.execPath, "--input-type=module", "-e", code("js")],
  ];
  for (const [command, ...args] of programs) {
    const balance = await ben.balance();
    await withProgram(command, args, variables, async (nextLine) => {
      await ben.page.goto(await nextLine());
      const payee = "To Tea house";
      await ben.sees(payee);
      await ben.press("Pay now");
      await ben.page.getByRole("dialog").getByText(payee).waitFor();
      await ben.enterPin();
      assert.equal(await nextLine(), "refunded 280");
    });
    await ben.sees("You have paid this order");
    await ben.press("Done");
    await ben.isOn("Wallet");
    await ben.hasBalance(balance - 1000);
  }
}

export async function findAnEntryInTheStatement({ ann, chat, orderNumber }) {
  const balance = (await ann.balance()) - 8888;
  await ann.sendByApi(chat, { total_fen: 8888, greeting: "Happy New Year" });
  await ann.hasBalance(balance);
  const rows = () => ann.page.getByRole("listitem").count();
  await ann.follow("Statement");
  await ann.sees("Red packet sent · Happy New Year");
  await ann.inspect("statement");
  const csv = await download(ann.page, () => ann.press("Export"));
  const amounts = csv
    .trim()
    .split("\r\n")
    .slice(1)
    .map((row) => row.split(",").at(-4) ?? "");
  assert.equal(
    amounts.reduce((sum, amount) => sum + Number(amount.replace(".", "")), 0),
    balance,
  );
  assert.equal(amounts.length, await rows());

  await ann.choose("Type", "Purchases");
  await eventually(rows, 2);
  await ann.page.getByLabel("Month").selectOption({ index: 3 });
  await ann.sees("No entries found");
  await ann.choose("Month", "All");
  await ann.choose("Type", "All");
  await ann.fill({ Search: "-12.80" });
  await eventually(rows, 1);
  await ann.follow("Purchase · Tea shop · Jasmine tea");
  await ann.sees(orderNumber);
  await ann.inspect("entry");

  await ann.follow("Back");
  await ann.fill({ Search: "" });
  await ann.follow("Red packet sent · Happy New Year");
  await ann.sees("Transaction id");
  const facts = await ann.page.locator("dd").allInnerTexts();
  assert.deepEqual(facts, [...new Set(facts)], "no value is shown twice");
}
