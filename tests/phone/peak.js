// Steps about a server that has more people than it can serve.

import assert from "node:assert/strict";

const IN_LINE = /you are in line\. Next try in \d+ s/;

/** The caller's proxy tells the first send, grab and open after this path to come back later. */
const BEGIN_PATH = "/healthz";

/** One visit, from loading the page to the share. The caller compares its requests. */
export async function sendAndOpenAfterWaiting({ ann, chat, url }) {
  await ann.page.goto(`${url}${BEGIN_PATH}`);
  await ann.page.goto(`${url}/#chat/${chat}`);
  await ann.sees("No packets yet");

  await ann.preparePacket(chat, { Total: "8.88", Quantity: "1", Greeting: "At midnight" });
  await ann.enterPin();
  await ann.page.getByRole("dialog").getByText(IN_LINE).waitFor();

  await ann.card("At midnight").click();
  await ann.press("Open the red packet");
  await ann.page.getByRole("dialog").getByText(IN_LINE).waitFor();
  assert.equal(await ann.arrivedShare(), 888);
  await ann.sees("1 of 1 opened");

  await ann.go(`chat/${chat}`);
  await ann.card("At midnight").waitFor();
}

/** A payment that waits in line can be given up, also after its sheet was closed. */
export async function leaveTheLine({ ann, chat }) {
  const balance = await ann.balance();
  const json = { outcome: "not-applied", retry_after_ms: 60_000 };
  await ann.page.route("**/api/send", (route) => route.fulfill({ status: 429, json }), {
    times: 1,
  });
  await ann.preparePacket(chat, { Total: "8.88", Quantity: "1" });
  await ann.enterPin();
  await ann.page.getByRole("dialog").getByText(IN_LINE).waitFor();
  await ann.press("Close");
  await ann.sees("¥8.88 will be paid when it is your turn");

  await ann.press("Leave the line");
  await ann.sees("You have left the line");
  await ann.page.locator(".banner").waitFor({ state: "hidden" });
  await ann.hasBalance(balance);
}

/** In a real peak, which `bench/browser-in-peak` provides. */
export async function sendAndOpenInPeak({ ann, ben, chat }) {
  await ben.go(`chat/${chat}`);
  await ben.page.evaluate(() => {
    const credits = (Object(window).credits = new Set());
    const record = () => credits.add(document.querySelector(".credit")?.className);
    new MutationObserver(record).observe(document.body, {
      subtree: true,
      childList: true,
      attributes: true,
    });
  });

  await ann.preparePacket(chat, { Total: "8.88", Quantity: "1", Greeting: "At midnight" });
  await ann.enterPin();
  await ann.page.getByRole("dialog").getByText(IN_LINE).waitFor();
  // The deadline of the step ends this wait.
  await ben.card("At midnight").waitFor({ timeout: 0 });
  assert.equal(await ben.openPacket("At midnight"), 888);

  const shown = await ben.page.evaluate(() => [...Object(window).credits].filter(Boolean));
  assert.deepEqual(shown, ["credit waiting", "credit arrived"]);
}
