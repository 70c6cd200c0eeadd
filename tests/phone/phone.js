// A phone in the test: a browser context of its own, and the things that its user does.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import jsQR from "jsqr";

import { TIMEOUT_MS, assertAccessible, collectErrors, eventually } from "../web/browser.js";

export const PASSWORD = "correct horse battery";
export const PIN = "135790";
export const FIRST_FEN = 100_000;
export const SCREEN = { width: 375, height: 720 };

const apiUrl = (url, path) => new URL(path, url.replace("localhost", "127.0.0.1"));

/** Calls the API of the server at `url`, until its result is final. */
export async function callApi(url, path, fields, session) {
  const { user, token } = session;
  const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };
  const request = { method: "POST", headers, body: JSON.stringify({ user, ...fields }) };
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(200)) {
    const response = await fetch(apiUrl(url, path), request);
    const isFinal = response.status < 500 && response.status !== 429;
    if (isFinal || Date.now() > deadline) return response.json();
  }
}

export const newId = () => randomBytes(16).toString("hex");

export const toFen = (text) => Number(text.replace(/\D/g, ""));

/** The text in the QR code of an image, as a camera would read it. */
export async function scanQrCode(image) {
  const size = 240;
  const pixels = await image.evaluate(async (element, size) => {
    await element.decode();
    const canvas = new OffscreenCanvas(size, size).getContext("2d");
    canvas?.drawImage(element, 0, 0, size, size);
    return canvas?.getImageData(0, 0, size, size).data.join();
  }, size);
  return jsQR(new Uint8ClampedArray(pixels.split(",")), size, size)?.data ?? "";
}

export class Phone {
  /** All phones, for the checks at the end. */
  static all = /** @type {Phone[]} */ ([]);

  /** @param {import("playwright-core").Browser} browser */
  static async open(browser, url, options = {}) {
    const context = await browser.newContext({
      viewport: SCREEN,
      locale: "en-US",
      reducedMotion: "reduce",
      // Requests that pass a service worker cannot be intercepted.
      serviceWorkers: "block",
      ...options,
    });
    context.setDefaultTimeout(TIMEOUT_MS);
    await context.addInitScript(() => {
      const toasts = (Object(window).toasts = new Set());
      const record = () => toasts.add(document.querySelector(".toast")?.textContent);
      const changes = { subtree: true, childList: true, characterData: true };
      new MutationObserver(record).observe(document, changes);
    });
    const phone = new Phone(await context.newPage());
    await phone.page.goto(url);
    return phone;
  }

  /** @param {import("playwright-core").Page} page */
  constructor(page) {
    this.page = page;
    this.errors = collectErrors(page);
    Phone.all.push(this);
  }

  /** Follows a route, as a bookmark would. */
  go(route) {
    return this.page.evaluate(async (route) => {
      if (location.hash === `#${route}`) return;
      const changed = new Promise((resolve) => addEventListener("hashchange", resolve));
      location.hash = route;
      await changed;
    }, route);
  }

  button = (name) => this.page.getByRole("button", { name, exact: true });
  press = (name) => this.button(name).click();
  follow = (name) => this.page.getByRole("link", { name }).first().click();
  sees = (text) => this.page.getByText(text).first().waitFor();
  isOn = (title) => this.page.getByRole("heading", { level: 1, name: title }).waitFor();
  card = (greeting) => this.page.locator(".card", { hasText: greeting });
  choose = (label, text) => this.page.getByLabel(label).selectOption({ label: text });
  storage = () => this.page.evaluate(() => ({ ...localStorage }));

  /** A toast disappears after seconds, so the page records them all. */
  sawToast = (text) =>
    eventually(() => this.page.evaluate((text) => Object(window).toasts.has(text), text), true);

  async fill(values) {
    for (const [label, value] of Object.entries(values)) {
      await this.page.getByLabel(label, { exact: true }).fill(value);
    }
  }

  /** Checks the screen with axe, and saves a picture of it if TERCET_PICTURES names a folder. */
  async inspect(name) {
    await this.page.evaluate(() =>
      Promise.allSettled(document.getAnimations().map((one) => one.finished)),
    );
    await assertAccessible(this.page);
    const isTooWide = await this.page
      .locator("main")
      .evaluate((main) => main.scrollWidth > main.clientWidth);
    assert.ok(!isTooWide, `${name} scrolls sideways`);
    if (!process.env.TERCET_PICTURES) return;
    await this.page.locator(".toast p").waitFor({ state: "detached" });
    await this.page.screenshot({ path: join(process.env.TERCET_PICTURES, `${name}.png`) });
  }

  /** Returns the recovery code. */
  async signUp(name) {
    await this.press("New here? Create an account");
    await this.isOn("Create account");
    await this.fill({ Name: name, Username: name.toLowerCase(), Password: PASSWORD });
    await this.press("Create account");
    return this.saveRecoveryCode();
  }

  async saveRecoveryCode() {
    const code = await this.page.locator("code").innerText();
    await this.press("I have saved it");
    return code;
  }

  async signIn(username, password = PASSWORD) {
    await this.fill({ Username: username, Password: password });
    await this.press("Sign in");
  }

  async signOut() {
    await this.go("me");
    await this.press("Sign out");
    await this.isOn("Sign in");
  }

  /** Types digits into the payment sheet, once it shows this prompt. */
  async enterPin(pin = PIN, prompt = "Enter payment password") {
    await this.page.getByRole("heading", { name: prompt }).waitFor();
    await this.page.getByLabel(prompt).pressSequentially(pin);
  }

  async chooseFirstPin() {
    await this.enterPin(PIN, "Choose a payment password");
    await this.enterPin(PIN, "Enter it once more");
  }

  /** Fills in the form for a packet, and opens the payment sheet. */
  async preparePacket(chat, values) {
    await this.go(`chat/${chat}`);
    await this.follow("Send a red packet");
    await this.fill(values);
    await this.press("Prepare red packet");
  }

  async sendPacket(chat, values) {
    await this.preparePacket(chat, values);
    await this.enterPin();
    await this.card(values.Greeting).waitFor();
  }

  /** Opens a packet of the chat on the screen. Returns the share in fen, once it has arrived. */
  async openPacket(greeting) {
    await this.card(greeting).click();
    await this.page.locator(".coin").click();
    return this.arrivedShare();
  }

  async arrivedShare() {
    await this.page.locator(".credit.arrived").waitFor();
    return toFen(await this.page.locator(".share").getAttribute("aria-label"));
  }

  async shownBalance() {
    // A payment navigates when its sheet closes.
    await this.page.getByRole("dialog").waitFor({ state: "detached" });
    await this.go("wallet");
    return toFen(await this.page.locator(".balance .amount").innerText());
  }

  hasBalance = (fen) => eventually(() => this.shownBalance(), fen);

  /** The balance, once the wallet shows what the server has. The page may lag behind at first. */
  async balance() {
    const { user, token } = JSON.parse((await this.storage()).session);
    const url = apiUrl(this.page.url(), `/api/balance?user=${user}`);
    let shown = 0;
    await eventually(async () => {
      shown = await this.shownBalance();
      const response = await fetch(url, { headers: { authorization: `Bearer ${token}` } });
      return (await response.json()).balance_fen === shown;
    }, true);
    return shown;
  }

  /** Presses Tab until the element has the focus. */
  async tabTo(locator) {
    await locator.waitFor();
    for (let presses = 0; presses < 40; presses++) {
      if (await locator.evaluate((element) => element === document.activeElement)) return;
      await this.page.keyboard.press("Tab");
    }
    assert.fail(`the keyboard does not reach ${locator}`);
  }

  /** Holds back the responses to matching requests. Returns the function that releases them. */
  async holdResponses(pattern) {
    let release = () => {};
    const released = new Promise((resolve) => (release = () => resolve(null)));
    const hold = async (route) => {
      const response = await route.fetch();
      await released;
      // The page may have given up the request.
      await route.fulfill({ response }).catch(() => {});
    };
    const held = [];
    await this.page.route(pattern, (route) => (held[held.length] = hold(route)));
    return async () => {
      release();
      // Playwright's own waiting never ends for a request that it has failed to fulfil.
      await Promise.all(held);
      await this.page.unrouteAll({ behavior: "ignoreErrors" });
    };
  }

  /** Calls the API with this phone's session, to prepare or to verify. */
  async api(path, fields, session = undefined) {
    const caller = session ?? JSON.parse((await this.storage()).session);
    return callApi(this.page.url(), path, fields, caller);
  }

  /** Sends a packet through the API, for what the form cannot do or would take long to do. */
  async sendByApi(chat, fields) {
    const packet = { order: newId(), kind: "lucky", chat, total_fen: 10, shares: 1, ...fields };
    const reply = await this.api("/api/send", { ...packet, pay_password: PIN });
    assert.ok(reply.packet, JSON.stringify(reply));
    return reply.packet;
  }
}
