// Drives phones and a shop through the phone page in Chromium, against a local cluster.
//
//   node tests/phone/run.js TERCET_BINARY CLUSTER_FOLDER STORY [PROXY_ADDRESS]
//
// Each story needs a new cluster. With TERCET_PICTURES=FOLDER it saves screenshots there. After the
// stories `packets` and `credits`, phone.png is the one of the README.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { TIMEOUT_MS, launchBrowser } from "../web/browser.js";
import * as accounts from "./accounts.js";
import * as credits from "./credits.js";
import { startAsFamily } from "./family.js";
import * as packets from "./packets.js";
import * as payments from "./payments.js";
import * as peak from "./peak.js";
import { Phone, SCREEN } from "./phone.js";

const [binary, folder, story, proxy] = process.argv.slice(2);
const appBinary = join(dirname(binary), "redpacket-app");
const pictures = process.env.TERCET_PICTURES;
// The phones use the first node, which is never stopped.
const [home] = JSON.parse(readFileSync(join(folder, "cluster.json"), "utf8")).app;

/** Within a story, each step builds on those before it, and adds to `world` what later ones need. */
const STORIES = {
  packets: [
    accounts.signUpAndJoinByQrCode,
    packets.sendAndOpen,
    packets.explainRefusals,
    packets.useKeyboardAlone,
    packets.sendToChosenPeople,
    packets.refundExpiredPacket,
    packets.loadOlderPackets,
    packets.catchUpAfterOffline,
  ],
  payments: [
    startAsFamily("ann", "ben"),
    payments.payOnceDespiteLostResponses,
    peak.leaveTheLine,
    payments.topUpAndWithdraw,
    payments.buyAtTheShop,
    payments.followTheMerchantGuide,
    payments.findAnEntryInTheStatement,
  ],
  accounts: [
    startAsFamily("ann", "ben"),
    accounts.removeAndLeave,
    accounts.lateAttemptToLeave,
    accounts.usePasskey,
    accounts.endSessions,
    accounts.recoverAccount,
    accounts.changePassword,
    accounts.installAndStartOffline,
  ],
  credits: [
    startAsFamily("ann", "ben", "chen"),
    credits.waitForRoomInTheWallet,
    credits.waitWhileTheLedgerLeaderIsDown,
  ],
  visit: [startAsFamily("ann"), peak.sendAndOpenAfterWaiting],
  peak: [startAsFamily("ann", "ben"), peak.sendAndOpenInPeak],
};
assert.ok(story in STORIES, `the story must be one of: ${Object.keys(STORIES).join(", ")}`);

async function composeReadmePicture(browser, folder) {
  const names = ["chat", "payment-sheet", "envelope", "waiting", "packet-dark"];
  if (!names.every((name) => existsSync(join(folder, `${name}.png`)))) return;
  const images = names.map((name) => {
    const png = readFileSync(join(folder, `${name}.png`), "base64");
    const style = `width: ${SCREEN.width}px; border-radius: 16px; outline: 1px solid #8886`;
    return `<img style="${style}" src="data:image/png;base64,${png}">`;
  });
  const viewport = { width: names.length * (SCREEN.width + 16), height: SCREEN.height + 16 };
  const page = await browser.newPage({ viewport });
  await page.setContent(`<body style="display: flex; gap: 16px">${images.join("")}`);
  await page.screenshot({ path: join(folder, "phone.png"), omitBackground: true });
}

/** Playwright has no timeout for a script that runs in a page. */
function withDeadline(what, work) {
  const late = sleep(2 * TIMEOUT_MS, null, { ref: false }).then(() => assert.fail(`${what} hangs`));
  return Promise.race([work, late]);
}

const browser = await launchBrowser();
/** @type {any} */
const world = {
  browser,
  home: home.node,
  url: `http://${(proxy ?? home.http).replace("127.0.0.1", "localhost")}`,
  tercet: (...args) => promisify(execFile)(binary, [...args, "--dir", folder]),
  app: (...args) => promisify(execFile)(appBinary, [...args, "--dir", folder]),
};
try {
  for (const step of STORIES[story]) {
    const start = Date.now();
    await withDeadline(step.name, step(world));
    assert.deepEqual(
      Phone.all.flatMap((phone) => phone.errors),
      [],
      `errors in ${step.name}`,
    );
    console.log(`${step.name}: ${Date.now() - start} ms`);
  }
  if (pictures) await composeReadmePicture(browser, pictures);
  console.log("all steps passed");
} catch (error) {
  for (const { page, errors } of Phone.all.filter(({ page }) => !page.isClosed())) {
    const text = await page.locator("body").innerText({ timeout: 2000 }).catch(String);
    console.error(`--- ${page.url()}\n${text}`, errors);
  }
  console.error(error);
  process.exitCode = 1;
}
// A step that hangs may hold timers and connections. Playwright kills the browser at the exit.
await withDeadline("closing the browser", browser.close());
process.exit();
