// Steps about red packets and chats.

import assert from "node:assert/strict";

import { eventually } from "../web/browser.js";
import { FIRST_FEN, PIN, SCREEN, toFen } from "./phone.js";

export async function sendAndOpen({ ann, ben, chen, chat }) {
  await ann.preparePacket(chat, { Total: "88.88", Quantity: "3", Greeting: "Happy New Year" });
  await ann.sees("Enter them twice, and this payment is made");
  await ann.enterPin("123456", "Choose a payment password");
  await ann.enterPin("123456", "Enter it once more");
  await ann.sees("That is easy to guess");
  await ann.chooseFirstPin();
  await ann.isOn("Family");

  await ben.card("Happy New Year").click();
  await ben.button("Open the red packet").waitFor();
  await ben.inspect("envelope");
  await ben.page.evaluate(() => {
    const recorded = (Object(window).recorded = { amounts: new Set(), counts: 0, vibrations: 0 });
    navigator.vibrate = () => Boolean(++recorded.vibrations);
    const record = () => {
      recorded.amounts.add(document.querySelector(".share")?.textContent);
      if (document.querySelector(".share [data-count]")) recorded.counts++;
    };
    new MutationObserver(record).observe(document.body, {
      subtree: true,
      characterData: true,
      childList: true,
    });
  });
  // The share is shown even while the packet cannot be loaded.
  const release = await ben.holdResponses("**/api/packet?*");
  await ben.press("Open the red packet");
  const bens = await ben.arrivedShare();
  assert.equal(toFen(await ben.page.locator(".share").innerText()), bens);
  await eventually(() => ben.page.locator(".share [data-count]").count(), 0);
  await release();
  const recorded = () =>
    ben.page.evaluate(() => {
      const { amounts, counts, vibrations } = Object(window).recorded;
      const texts = [...amounts].filter(Boolean).length;
      return `texts: ${texts}, counted up: ${counts > 0}, vibrations: ${vibrations}`;
    });
  await eventually(recorded, "texts: 1, counted up: true, vibrations: 1");
  await ben.press("Sound and vibration");

  await ann.sees("Ben opened your red packet");
  const chens = await chen.openPacket("Happy New Year");
  await ann.sees("小陈 opened your red packet");
  await ben.sees("2 of 3 opened");
  assert.equal(await ben.page.getByText("Luckiest").count(), 0, "a share is left");
  const anns = await ann.openPacket("Happy New Year");
  assert.equal(anns + bens + chens, 8888);
  const largest = await ben.page
    .locator(".row", { hasText: "Luckiest" })
    .locator(".row-end")
    .innerText();
  assert.equal(toFen(largest), Math.max(anns, bens, chens));
  await ben.inspect("packet");
  await chen.page.emulateMedia({ colorScheme: "dark" });
  await chen.sees("手气最佳");
  await chen.inspect("packet-dark");
  await ann.hasBalance(FIRST_FEN - 8888 + anns);
  await ben.hasBalance(FIRST_FEN + bens);
  await ben.inspect("wallet");

  await ben.preparePacket(chat, { Total: "6.66", Quantity: "3", Greeting: "Good fortune!" });
  await ben.chooseFirstPin();
  await ann.go(`chat/${chat}`);
  await ann.card("Good fortune!").waitFor();
  await ann.sees(/All taken\. .*luckiest/);
  await ann.inspect("chat");
  await ben.openPacket("Good fortune!");
  assert.match(await recorded(), /vibrations: 1$/, "sound and vibration are off");
}

export async function explainRefusals({ ann, ben, chen, chat }) {
  await ann.preparePacket(chat, { Total: "50", Quantity: "50" });
  await ann.sees("This chat has only 3 members");
  await ann.preparePacket(chat, { Total: "5000", Quantity: "2" });
  await ann.sees("A share can be at most ¥200.00");
  await ann.sees("only people who type it can open the packet");
  await ann.inspect("send");
  const balance = await ann.balance();
  await ann.preparePacket(chat, {
    Total: "18。88",
    Quantity: "1",
    Greeting: "Only one",
    "Secret word": "year",
  });
  await ann.enterPin("000000");
  await ann.sees("The payment password is wrong");
  await ann.page.keyboard.press("Escape");
  await ann.page.getByRole("dialog").waitFor({ state: "detached" });
  await ann.press("Prepare red packet");
  for (const digit of "1359") await ann.press(digit);
  await ann.press("Delete a digit");
  await ann.inspect("payment-sheet");
  for (const digit of "790") await ann.press(digit);
  await ann.card("Only one").waitFor();
  await ann.hasBalance(balance - 1888);

  await ben.go(`chat/${chat}`);
  await ben.card("Only one").click();
  await ben.fill({ "Secret word": "no idea" });
  await ben.press("Open the red packet");
  await ben.sees("The secret word is wrong");
  await ben.inspect("secret-word");
  await ben.fill({ "Secret word": "year" });
  await ben.press("Open the red packet");
  assert.equal(await ben.arrivedShare(), 1888);
  await ben.sees("1 of 1 opened");
  assert.equal(await ben.page.getByText("Luckiest").count(), 0, "it has a single share");

  // A phone on its side shows less than an envelope, and can still close it.
  await chen.go(`chat/${chat}`);
  await chen.card("Only one").click();
  await chen.sees("手慢了");
  await chen.page.setViewportSize({ width: 640, height: 320 });
  await chen.press("关闭");
  await chen.page.setViewportSize(SCREEN);
  await chen.inspect("chat-dark");

  // The late refusal of one packet does not appear on the envelope of another. The name of a cover
  // and a greeting are text, never markup.
  await ann.sendByApi(chat, { greeting: "<b>In time</b>", cover: "red envelope-flap" });
  const release = await chen.holdResponses("**/api/grab");
  await chen.card("Only one").click();
  await chen.press("关闭");
  await chen.card("<b>In time</b>").click();
  assert.equal(await chen.page.locator(".card.envelope-flap").count(), 0);
  await release();
  await chen.press("拆开红包");
  assert.equal(await chen.arrivedShare(), 10);
}

export async function useKeyboardAlone({ ann, chat }) {
  const { keyboard } = ann.page;
  const hasFocus = (selector) =>
    ann.page.locator(`${selector}:focus`).waitFor({ state: "attached" });
  await ann.go(`chat/${chat}`);
  await ann.tabTo(ann.page.getByRole("link", { name: "Send a red packet" }));
  await keyboard.press("Enter");
  await ann.tabTo(ann.page.getByLabel("Total"));
  await keyboard.type("0.33\n");
  await hasFocus(".pin input");
  await keyboard.type(PIN);
  await ann.tabTo(ann.card("Best wishes"));
  await keyboard.press("Enter");
  await hasFocus(".coin");
  await keyboard.press("Escape");
  await ann.page.getByRole("dialog").waitFor({ state: "detached" });
  await hasFocus(".card");
  await keyboard.press("Enter");
  await hasFocus(".coin");
  await keyboard.press("Space");
  await ann.arrivedShare();
  await hasFocus("h1");
}

export async function sendToChosenPeople({ ann, ben, chen, chat }) {
  await ann.go(`send/${chat}`);
  await ann.choose("Kind", "For chosen people");
  await ann.page.getByLabel("小陈").check();
  await ann.fill({ "Amount each": "2", Greeting: "Chosen" });
  await ann.press("Prepare red packet");
  await ann.enterPin();
  await ben.go(`chat/${chat}`);
  await ben.card("Chosen").getByText("For somebody else").waitFor();
  await chen.go(`chat/${chat}`);
  assert.equal(await chen.openPacket("Chosen"), 200);

  // Members arrive one by one, as those of a large chat arrive in pages.
  await ann.page.route("**/api/members?*", async (route) => {
    const { members } = await (await route.fetch()).json();
    await route.fulfill({
      json: { members: members.slice(0, 1), next: members[1] ? members[0].user : "" },
    });
  });
  await ann.isOn("Family");
  await ann.go("contacts");
  await eventually(() => ann.page.getByRole("listitem").count(), 3);
  await ann.inspect("contacts");
  await ann.follow("Ben");
  await ann.fill({ Total: "6.66", Greeting: "For you" });
  await ann.page.unrouteAll({ behavior: "wait" });
  await ann.press("Prepare red packet");
  await ann.enterPin();
  await ben.go("chats");
  await ben.sees("Packets for me");
  await ben.inspect("chats");
  await ben.follow("Packets for me");
  assert.equal(await ben.openPacket("For you"), 666);

  await ben.go("records");
  await ben.sees("4 packets");
  await ben.inspect("records");
  await ben.follow("Sent");
  await ben.sees(/^1 packet$/);
  await ben.go("me");
  await ben.choose("Appearance", "Dark");
  await ben.choose("Language", "中文");
  await ben.isOn("我");
  await ben.inspect("me-dark");
  await ben.choose("外观", "浅色");
  await ben.choose("语言", "English");
}

export async function refundExpiredPacket({ ann, chat }) {
  const balance = await ann.balance();
  await ann.go(`chat/${chat}`);
  await ann.sendByApi(chat, { total_fen: 123, greeting: "Short-lived", lifetime_ms: 1000 });
  await ann.sees("Your red packet expired. ¥1.23 came back to you");
  await ann.card("Short-lived").click();
  await ann.sees("This packet has expired");
  await ann.press("Close");
  await ann.hasBalance(balance);
}

export async function loadOlderPackets({ ben, chen, chat }) {
  for (let count = 0; count < 40; count++) await chen.sendByApi(chat, { greeting: `No. ${count}` });
  await ben.go(`chat/${chat}`);
  await ben.card("No. 39").waitFor();
  assert.equal(await ben.card("Best wishes").count(), 0, "it is on an older page");
  await eventually(async () => {
    await ben.page.locator("main").evaluate((main) => main.scrollTo(0, -main.scrollHeight));
    return ben.card("Happy New Year").count();
  }, 1);
  assert.equal(await ben.card("No. ").count(), 40);
  await ben.openPacket("Best wishes");
}

export async function catchUpAfterOffline({ ann, ben, chat }) {
  await ben.go(`chat/${chat}`);
  const old = await ann.sendByApi(chat, { greeting: "Long ago" });
  await ben.card("Long ago").waitFor();
  for (let count = 0; count < 21; count++) await ann.sendByApi(chat, { greeting: `Then ${count}` });
  await ben.card("Then 20").waitFor();

  await ben.page.context().setOffline(true);
  await ben.sees("You are offline");
  await ben.inspect("offline");
  // U+2028 ends a line in JavaScript, but not in the event stream.
  await ann.sendByApi(chat, { greeting: "While you were away\u2028from us" });
  await ben.api("/api/open", { packet: old });
  await ben.page.context().setOffline(false);
  await ben.card("While you were away").waitFor();
  await ben.card("Long ago").and(ben.page.locator(".faded")).waitFor();
  await ben.page.getByText("You are offline").waitFor({ state: "detached" });
}
