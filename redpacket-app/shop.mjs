// A tea shop: an example of a merchant. It places orders, shows their QR codes, receives webhooks
// and refunds. It listens on loopback only, because its owner's pages have no sign-in.
//
//   node redpacket-app/shop.mjs TERCET_URL [PORT]
//
// Each start registers a new merchant. Unless the cluster has open registration, that needs a
// program's credential in the variable TERCET_PROGRAM_KEY.

import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";

const PRODUCTS = { "Jasmine tea": 1280, "Oolong tea": 2600, Mooncake: 888 };
const MAX_WEBHOOK_AGE_S = 5 * 60;
const MAX_BODY_BYTES = 65_536;

const [tercet, port = "0"] = process.argv.slice(2);
if (!URL.canParse(tercet)) {
  console.error("usage: node shop.mjs TERCET_URL [PORT], for example http://localhost:7113");
  process.exit(2);
}
// The first four digits of an id are the number of its set. Every cluster has set 0.
const merchant = `0000${randomBytes(14).toString("hex")}`;
let keys = { key: process.env.TERCET_PROGRAM_KEY ?? "", webhook_secret: "" };
/** Verified events by the id of their webhook, so that a repeated one counts once. */
const events = new Map();

/** Calls the merchant API, and repeats the call while its outcome is not final. */
async function call(method, name, fields = {}) {
  const url = new URL(`/api/merchant/${name}`, tercet);
  if (method === "GET") url.search = String(new URLSearchParams({ merchant, ...fields }));
  const headers = { authorization: `Bearer ${keys.key}`, "content-type": "application/json" };
  const body = method === "GET" ? undefined : JSON.stringify({ merchant, ...fields });
  for (let attempt = 1; ; attempt++) {
    const response = await fetch(url, { method, headers, body }).catch(() => null);
    if (response?.ok) return name === "reconciliation" ? response.text() : response.json();
    const error = await response?.json().catch(() => null);
    if (error?.outcome === "refused" || attempt === 20) {
      throw new Error(`${url.href}: ${error?.text ?? "no response"}`);
    }
    await new Promise((resolve) => setTimeout(resolve, error?.retry_after_ms ?? 500));
  }
}

/**
 * Stores the event of a webhook. Returns whether it is genuine and recent. The library
 * `standardwebhooks` makes the same checks; they are written out so that the shop needs no package.
 */
function receiveWebhook(headers, body) {
  const [id, timestamp, signature] = ["id", "timestamp", "signature"].map(
    (name) => headers[`webhook-${name}`],
  );
  const secret = Buffer.from(keys.webhook_secret.replace("whsec_", ""), "base64");
  const mac = createHmac("sha256", secret).update(`${id}.${timestamp}.${body}`);
  const expected = Buffer.from(`v1,${mac.digest("base64")}`);
  const isSigned = String(signature)
    .split(" ")
    .map((one) => Buffer.from(one))
    .some((one) => one.length === expected.length && timingSafeEqual(one, expected));
  if (!isSigned || Math.abs(Date.now() / 1000 - timestamp) > MAX_WEBHOOK_AGE_S) return false;
  events.set(id, JSON.parse(body));
  return true;
}

const escape = (text) => String(text).replace(/[&<>"]/g, (char) => `&#${char.charCodeAt(0)};`);
const yuan = (fen) => `¥${(fen / 100).toFixed(2)}`;

/** The number is part of the form, so a form that is sent twice has its effect once. */
const form = (action, number, label) => `
  <form method="post" action="${action}">
    <input type="hidden" name="number" value="${escape(number)}"><button>${label}</button>
  </form>`;

const page = (title, content) => `<!doctype html>
  <html lang="en"><meta charset="utf-8"><title>${title}</title>
  <meta name="viewport" content="width=device-width, initial-scale=1">
  <style>
    body { font: 1rem/1.5 system-ui; max-width: 30rem; margin: 2rem auto; padding: 0 1rem }
    button { font: inherit; padding: .6rem 1rem; margin: .25rem 0 }
    td, th { padding: .4rem 1rem .4rem 0; text-align: left }
  </style>
  <main><h1>${title}</h1>${content}</main>
  <script>
    setInterval(async () => {
      if ((await (await fetch("/event-count")).text()) !== "${events.size}") location.reload();
    }, 500);
  </script>`;

async function homePage() {
  const { orders } = await call("GET", "orders");
  const products = Object.entries(PRODUCTS).map(([name, fen]) =>
    form(
      `/buy?product=${encodeURIComponent(name)}`,
      `T-${randomBytes(4).toString("hex")}`,
      `${name} ${yuan(fen)}`,
    ),
  );
  const rows = orders.map(
    ({ number, amount_fen, refunded_fen, state }) => `
    <tr><td><a href="/order?number=${escape(number)}">${escape(number)}</a>
    <td>${yuan(amount_fen)}<td>${refunded_fen > 0 ? "refunded" : state}`,
  );
  return page(
    "Tea shop",
    `${products.join("")}<h2>Newest orders</h2>
    <table><tr><th>Number<th>Amount<th>State${rows.join("")}</table>
    <p><a href="/reconciliation" download="today.csv">Today's reconciliation file</a>`,
  );
}

async function orderPage(number) {
  const { order, pay_url, qr_svg } = await call("GET", "order", { number });
  const own = [...events.values()].filter(({ data }) => data.number === number);
  const parts = [`<p>${escape(order.subject)}, ${yuan(order.amount_fen)}: ${order.state}`];
  if (order.state === "open") {
    const image = `data:image/svg+xml,${encodeURIComponent(qr_svg)}`;
    parts.push(`<p><img src="${image}" alt="QR code for the payment" width="240">`);
    parts.push(`<p>Scan the code, or <a href="${escape(pay_url)}">pay on this device</a>.`);
  }
  parts.push(...own.map(({ type, data }) => `<p>Webhook: ${type}, ${yuan(data.amount_fen)}`));
  if (order.state === "paid" && order.refunded_fen === 0)
    parts.push(form("/refund", number, "Refund"));
  return page(`Order ${escape(number)}`, `${parts.join("")}<p><a href="/">Back to the shop</a>`);
}

/** Whether a request is for a foreign host name, or was posted by a page of another site. */
function isCrossSite({ host = "", origin = `http://${host}` }) {
  return !/^(127\.0\.0\.1|localhost)(:\d+)?$/.test(host) || origin !== `http://${host}`;
}

/** Returns the status, headers and body of the response. */
async function route(request, body) {
  if (isCrossSite(request.headers)) return [403, {}, "requests of other sites are refused\n"];
  const url = new URL(request.url, "http://shop");
  const number = new URLSearchParams(body).get("number") ?? url.searchParams.get("number") ?? "";
  const showOrder = [303, { location: `/order?number=${encodeURIComponent(number)}` }, ""];
  const html = { "content-type": "text/html; charset=utf-8" };
  switch (`${request.method} ${url.pathname}`) {
    case "GET /":
      return [200, html, await homePage()];
    case "GET /order":
      return [200, html, await orderPage(number)];
    case "GET /event-count":
      return [200, {}, String(events.size)];
    case "GET /reconciliation": {
      const day = new Date().toLocaleDateString("sv", { timeZone: "Asia/Shanghai" });
      return [200, { "content-type": "text/csv" }, await call("GET", "reconciliation", { day })];
    }
    case "POST /buy": {
      const subject = url.searchParams.get("product") ?? "";
      await call("POST", "orders", { number, subject, amount_fen: PRODUCTS[subject] });
      return showOrder;
    }
    case "POST /refund": {
      const { order } = await call("GET", "order", { number });
      await call("POST", "refund", { number, refund: "full", amount_fen: order.amount_fen });
      return showOrder;
    }
    case "POST /webhook":
      return [receiveWebhook(request.headers, body) ? 204 : 403, {}, ""];
    default:
      return [404, {}, "not found\n"];
  }
}

const server = createServer(async (request, response) => {
  try {
    let body = "";
    for await (const chunk of request.setEncoding("utf8")) {
      if ((body += chunk).length > MAX_BODY_BYTES) throw new Error("the request is too large");
    }
    const [status, headers, text] = /** @type {any} */ (await route(request, body));
    response.writeHead(status, headers).end(text);
  } catch (error) {
    response.writeHead(500, { "content-type": "text/plain" }).end(`${error.message}\n`);
  }
});
await once(server.listen(Number(port), "127.0.0.1"), "listening");
const address = `http://127.0.0.1:${/** @type {any} */ (server.address()).port}`;
keys = await call("POST", "register", {
  id: randomBytes(16).toString("hex"),
  name: "Tea shop",
  return_url: `${address}/order`,
  webhook_url: `${address}/webhook`,
});
console.log(`Tea shop: ${address}/`);
